package flow

import (
	"errors"
	"net/netip"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// Selector reports whether an endpoint of a flow (a Party) matches.
type Selector func(Party) bool

// ParseSelector parses an endpoint selector: a namespace, NS/NAME, LABELS, NS/LABELS, an IP or a CIDR. Names may
// contain the wildcard *. The forms are distinguished by their characters: a namespace has no dot, unlike a label key's
// prefix, and a pod name has none of the operators of a label selector.
func ParseSelector(text string) (Selector, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return func(p Party) bool { return p.Address == a.Unmap() }, nil
	}
	if block, err := netip.ParsePrefix(text); err == nil {
		return func(p Party) bool { return block.Contains(p.Address) }, nil
	}
	namespace, rest, slash := strings.Cut(text, "/")
	if strings.ContainsAny(namespace, ".=!,() ") {
		namespace, rest, slash = "*", text, true
	}
	inNamespace := Glob(namespace)
	within := func(p Party) bool { return p.qualifiedPodName() != "" && inNamespace(p.Namespace) }
	switch {
	case !slash:
		return within, nil
	case strings.ContainsAny(rest, "=!,() "):
		selector, err := labels.Parse(rest)
		if err != nil {
			return nil, err
		}
		return func(p Party) bool { return within(p) && selector.Matches(labels.Set(p.Labels)) }, nil
	}
	if strings.Contains(rest, "/") {
		return nil, errors.New("use a namespace, NS/NAME, LABELS, NS/LABELS, an address or a network")
	}
	matches := Glob(text)
	return func(p Party) bool { return matches(p.qualifiedPodName()) }, nil
}

// Glob returns a matcher for pattern, in which * matches any string.
func Glob(pattern string) func(string) bool {
	parts := strings.Split(pattern, "*")
	last := len(parts) - 1
	if last == 0 {
		return func(s string) bool { return s == pattern }
	}
	return func(s string) bool {
		rest, found := strings.CutPrefix(s, parts[0])
		for _, part := range parts[1:last] {
			if found {
				_, rest, found = strings.Cut(rest, part)
			}
		}
		return found && strings.HasSuffix(rest, parts[last])
	}
}
