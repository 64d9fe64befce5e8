package why

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/internal/reservedkeys"
)

// Target is an endpoint as the user specified it: an IP, or a name with a kind. A name without a kind may be a pod, a
// Service or a domain name.
type Target struct {
	Text            string // the user's original input
	Address         netip.Addr
	Kind            string
	Namespace, Name string
	// ResolvedIPs holds the IPs that a domain name resolves to.
	ResolvedIPs []netip.Addr
	// Aliases holds the names of the CNAME chain that led to ResolvedIPs. A domain rule may match any name of the chain.
	Aliases []string
	// Uninspected is true if no domain rule can match, because ResolvedIPs comes from a hosts file or an untrusted server.
	Uninspected bool
}

// Target kinds other than workload controllers.
const (
	kindPod     = "Pod"
	kindService = "Service"
	kindNode    = "Node"
)

// ParseTarget parses NS/POD, KIND/NAME, NS/KIND/NAME, an IP or a bare name. namespace is the default namespace.
func ParseTarget(text, namespace string) (Target, error) {
	n, err := names.Parse(text, names.Syntax{UnqualifiedKind: names.Host})
	t := Target{Text: text, Address: n.Addr, Namespace: cmp.Or(n.Namespace, namespace), Name: n.Name}
	switch {
	case err != nil:
		return t, fmt.Errorf("invalid endpoint %q: %w", text, err)
	case n.Kind == names.CIDR:
		return t, fmt.Errorf("invalid endpoint %q: a trace needs one IP address, not a CIDR", text)
	case text == reservedkeys.Peer+"="+reservedkeys.APIServer:
		return t.AsAPIServer(), nil
	case n.Kind == names.Labels || n.HasWildcard():
		return t, fmt.Errorf("invalid endpoint %q: a trace needs the name of one pod, workload or Service, not a pattern", text)
	case n.Kind != names.Host && n.Kind != names.IP:
		t.Kind = string(n.Kind)
	}
	return t, nil
}

// matchesPod reports whether t refers to p. It does not compare namespaces.
func (t Target) matchesPod(p Pod) bool {
	switch t.Kind {
	case "", kindPod:
		return p.Name == t.Name
	case "Deployment", "CronJob":
		// The pod's owner is a ReplicaSet or Job, named after the target plus one suffix.
		ownerKind := map[string]string{"Deployment": "ReplicaSet", "CronJob": "Job"}[t.Kind]
		word, ok := strings.CutPrefix(p.OwnerName, t.Name+"-")
		return ok && p.OwnerKind == ownerKind && !strings.Contains(word, "-")
	}
	return p.OwnerKind == t.Kind && p.OwnerName == t.Name
}

// Port is a destination port as the user specified it, by name or number.
type Port struct {
	Name     string
	Number   uint16
	Protocol identity.Protocol // 0 if not specified
}

// The ICMP protocol numbers, used to trace a ping.
const (
	icmp   identity.Protocol = 1
	icmpv6 identity.Protocol = 58
)

func (p Port) isSet() bool { return p != Port{} }

// ParseDestination parses a target with an optional suffix: ":PORT", ":PORT/PROTOCOL" or ":icmp". The port may be a
// number or a name.
func ParseDestination(text, namespace string) (Target, Port, error) {
	target, port, given := text, "", false
	if address, rest, ok := strings.Cut(text, "]"); ok && strings.HasPrefix(text, "[") {
		target = address + "]"
		port, given = strings.CutPrefix(rest, ":")
	} else if _, err := netip.ParseAddr(text); err != nil {
		target, port, given = strings.Cut(text, ":")
	}
	t, err := ParseTarget(target, namespace)
	t.Text = text
	if err != nil || !given {
		return t, Port{}, err
	}
	p, err := parsePort(port)
	return t, p, err
}

func parsePort(text string) (Port, error) {
	if strings.EqualFold(text, "icmp") || strings.EqualFold(text, "icmpv6") {
		return Port{Protocol: icmp}, nil
	}
	number, protocol, given := strings.Cut(text, "/")
	p := Port{Name: number}
	if n, err := strconv.ParseUint(number, 10, 64); err == nil {
		if n == 0 || n > 65535 {
			return Port{}, fmt.Errorf("invalid port %q: must be between 1 and 65535", text)
		}
		p.Name, p.Number = "", uint16(n)
	}
	for _, known := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		if strings.EqualFold(protocol, known.String()) {
			p.Protocol = known
		}
	}
	if number == "" || given && p.Protocol == 0 {
		return Port{}, fmt.Errorf("invalid port %q: use a number or a name, optionally followed by /TCP, /UDP or /SCTP; or use icmp", text)
	}
	return p, nil
}

func (p Port) protocolName() string {
	if p.Protocol == icmp || p.Protocol == icmpv6 {
		return "ICMP"
	}
	return max(p.Protocol, identity.TCP).String()
}

func (p Port) String() string {
	switch {
	case p.Protocol == icmp || p.Protocol == icmpv6:
		return p.protocolName()
	case p.Name != "" && p.Protocol == 0:
		return p.Name
	case p.Name != "":
		return fmt.Sprintf("%s/%s", p.Name, p.Protocol)
	}
	return fmt.Sprintf("%d/%s", p.Number, p.protocolName())
}
