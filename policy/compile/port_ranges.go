package compile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// portRange is an inclusive range of ports of one protocol.
type portRange struct {
	protocol    uint8
	first, last uint16
}

// portName is a named port that is not yet resolved to a number.
type portName struct {
	protocol identity.Protocol
	name     string
}

// portSpec holds the ports of a policy rule.
type portSpec struct {
	all    bool
	ranges []portRange
	names  []portName // resolved separately for each destination pod
}

// mergePorts sorts ps in place and merges overlapping and adjacent ranges.
func mergePorts(ps []portRange) []portRange {
	slices.SortFunc(ps, comparePorts)
	var out []portRange
	for _, p := range ps {
		if n := len(out); n > 0 && out[n-1].protocol == p.protocol && int(p.first) <= int(out[n-1].last)+1 {
			out[n-1].last = max(out[n-1].last, p.last)
			continue
		}
		out = append(out, p)
	}
	return out
}

// comparePorts orders port ranges by protocol and first port.
func comparePorts(a, b portRange) int {
	return cmp.Or(cmp.Compare(a.protocol, b.protocol), cmp.Compare(a.first, b.first))
}

// splitSinglePorts returns the distinct single ports that no range covers, and the merged ranges. Single ports can go
// into a hash set, which is faster than an interval set.
func splitSinglePorts(ps []portRange) (single, wide []portRange) {
	for _, p := range ps {
		if p.first != p.last {
			wide = append(wide, p)
		}
	}
	wide = mergePorts(wide)
	for _, p := range ps {
		// Only the last range that starts at or before p can cover it.
		i, found := slices.BinarySearchFunc(wide, p, comparePorts)
		if i--; found || i >= 0 && wide[i].protocol == p.protocol && p.last <= wide[i].last {
			continue
		}
		if p.first == p.last {
			single = append(single, p)
		}
	}
	slices.SortFunc(single, comparePorts)
	return slices.Compact(single), wide
}

// resolvedPortNames maps named ports to their numbers in one pod.
type resolvedPortNames map[portName][]uint16

// resolveIngressPortNames resolves the named ports in the policies' ingress rules against the subject pod.
func resolveIngressPortNames(subject *identity.Identity, isolating []policy.Policy) resolvedPortNames {
	var r resolvedPortNames
	for _, p := range isolating {
		for _, rule := range *p.Ingress {
			for _, port := range rule.Ports {
				if port.Name != "" {
					if r == nil {
						r = resolvedPortNames{}
					}
					n := portName{port.Protocol, port.Name}
					r[n] = subject.PortNumbers(n.protocol, n.name)
				}
			}
		}
	}
	return r
}

// String returns the names and numbers in sorted order. It is part of the text that is hashed for a chain's name.
func (r resolvedPortNames) String() string {
	var s []string
	for n, numbers := range r {
		s = append(s, fmt.Sprintf("%d/%s=%d", n.protocol, n.name, numbers))
	}
	slices.Sort(s)
	return strings.Join(s, " ")
}

// portSpecOf converts a rule's ports to a portSpec. Named ports that are in known become numbers, and the other named
// ports are kept, to be resolved for each destination pod. known is nil for egress rules.
func portSpecOf(r policy.Rule, known resolvedPortNames) portSpec {
	out := portSpec{all: r.AllPorts}
	for _, p := range r.Ports {
		name := portName{p.Protocol, p.Name}
		numbers, resolved := known[name]
		switch {
		case p.Name == "":
			if p.First <= p.Last {
				out.ranges = append(out.ranges, portRange{uint8(p.Protocol), p.First, p.Last})
			}
		case resolved:
			for _, n := range numbers {
				out.ranges = append(out.ranges, portRange{uint8(p.Protocol), n, n})
			}
		default:
			out.names = append(out.names, name)
		}
	}
	return out
}

// portNameSet is a set of named ports.
type portNameSet map[portName]struct{}

func newPortNameSet(names []portName) portNameSet {
	if len(names) == 0 {
		return nil
	}
	s := make(portNameSet, len(names))
	for _, n := range names {
		s[n] = struct{}{}
	}
	return s
}

// allPortsOfProtocols returns the full port range of each protocol that occurs in names.
func allPortsOfProtocols(names portNameSet) []portRange {
	var out []portRange
	for n := range names {
		out = append(out, portRange{uint8(n.protocol), 0, 65535})
	}
	return out
}

// resolve returns the ports that the names refer to in a pod with the given identity.
func (s portNameSet) resolve(destination *identity.Identity) []portRange {
	if len(s) == 0 {
		return nil
	}
	var out []portRange
	for _, p := range destination.NamedPorts() {
		if _, ok := s[portName{p.Protocol, p.Name}]; ok {
			out = append(out, portRange{uint8(p.Protocol), p.Number, p.Number})
		}
	}
	return out
}
