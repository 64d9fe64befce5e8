package names

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// Syntax specifies how a command reads the forms that do not state their kind.
type Syntax struct {
	// UnqualifiedKind is the kind of a name without a slash. If it is Namespace, a word with a dot is a domain.
	UnqualifiedKind Kind
	// QualifiedKind is the kind of NAMESPACE/NAME. The default is Pod.
	QualifiedKind Kind
	// IsNamespace reports whether a namespace exists that is spelled like a kind, such as svc. svc/db then means
	// NAMESPACE/NAME. If IsNamespace is nil, it always means KIND/NAME.
	IsNamespace func(string) bool
}

// labelOperators are the characters that distinguish a label selector from the name of an object.
const labelOperators = "=!,() "

// Parse parses NAME, NAMESPACE/NAME, [NAMESPACE/]KIND/NAME, [NAMESPACE/]LABELS, an IP, a CIDR, a domain or the DNS name
// of a Service. Errors do not repeat the text.
func Parse(text string, s Syntax) (n Name, err error) {
	addr, addrErr := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(text, "["), "]"))
	prefix, prefixErr := netip.ParsePrefix(text)
	switch {
	case addrErr == nil:
		n = Name{Kind: IP, Addr: addr.Unmap()}
	case prefixErr == nil:
		n = Name{Kind: CIDR, Prefix: prefix}
	case strings.ContainsAny(text, labelOperators):
		n, err = parseQualifiedLabels(text)
	default:
		n, err = s.parsePath(strings.Split(text, "/"))
	}
	n.Text = text
	return n, err
}

// ParseLabels parses a label selector, as kubectl's -l does.
func ParseLabels(text string) (Name, error) {
	selector, err := labels.Parse(text)
	if err == nil && selector.Empty() {
		err = errors.New("the label selector is empty")
	}
	return Name{Text: text, Kind: Labels, Selector: selector}, err
}

// parseQualifiedLabels parses [NAMESPACE/]LABELS. The prefix of a label key, as in example.com/tier=db, is recognized
// by its dot, which a namespace cannot contain.
func parseQualifiedLabels(text string) (Name, error) {
	namespace, selector, _ := strings.Cut(text, "/")
	if namespace == "" || strings.ContainsAny(namespace, "."+labelOperators) {
		namespace, selector = "", text
	}
	n, err := ParseLabels(selector)
	return n.WithDefaultNamespace(namespace), err
}

func (s Syntax) parsePath(words []string) (Name, error) {
	first, last := words[0], words[len(words)-1]
	kind := ParseKind(first)
	switch {
	case slices.Contains(words, "") || len(words) > 3:
		return Name{}, errors.New("use NS/POD, deploy/NAME, svc/NAME, NS/KIND/NAME, an IP address or a domain name")
	case slices.ContainsFunc(words, func(w string) bool { return strings.Contains(w, ":") }):
		return Name{}, errors.New("not an IP address or CIDR, and a name cannot include a port here")
	case len(words) == 1:
		return s.parseWord(first)
	case len(words) == 2 && kind != "" && !s.isNamespace(first):
		return Name{Kind: kind, Name: last}, nil
	case strings.Contains(first, "."):
		return Name{}, fmt.Errorf("not a CIDR, and %s cannot be a namespace", first)
	case len(words) == 2:
		return Name{Kind: cmp.Or(s.QualifiedKind, Pod), Namespace: first, Name: last}, nil
	case ParseKind(words[1]) != "":
		return Name{Kind: ParseKind(words[1]), Name: last}.WithDefaultNamespace(first), nil
	case strings.Contains(words[1], "*"):
		return Name{Kind: Workload, Namespace: first, Name: words[1] + "/" + last}, nil
	}
	return Name{}, errors.New("the kind must be pod, svc, deploy, sts, ds, rs, job, cronjob or node")
}

// isNamespace reports whether word, which is spelled like a kind, is the name of a namespace.
func (s Syntax) isNamespace(word string) bool {
	return s.IsNamespace != nil && word == strings.ToLower(word) && !strings.Contains(word, ".") && s.IsNamespace(word)
}

func (s Syntax) parseWord(word string) (Name, error) {
	// In cluster DNS, a Service is NAME.NS.svc, optionally followed by the cluster domain.
	parts := strings.SplitN(strings.ToLower(word), ".", 4)
	switch {
	case len(parts) > 2 && parts[2] == "svc" && parts[0] != "" && parts[1] != "":
		return Name{Kind: Service, Namespace: parts[1], Name: parts[0]}, nil
	case s.UnqualifiedKind != Namespace:
		return Name{Kind: s.UnqualifiedKind, Name: word}, nil
	case len(parts) == 1:
		return Name{Kind: Namespace, Namespace: word, Name: word}, nil
	}
	return ParseDomain(word)
}

// ParseDomain parses a domain name, which may contain the wildcard *.
func ParseDomain(text string) (Name, error) {
	name := strings.ToLower(strings.TrimSuffix(text, "."))
	switch {
	case strings.Trim(name, "0123456789.*") == "":
		return Name{}, errors.New("not an IP address: use a CIDR for a range")
	case slices.Contains(strings.Split(name, "."), "") || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.*") != "":
		return Name{}, errors.New("not a domain name")
	}
	return Name{Text: text, Kind: Domain, Name: name}, nil
}
