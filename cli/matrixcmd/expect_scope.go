package matrixcmd

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// The indexes of a line's fields.
const (
	fromField = iota
	toField
	portField
	familyField
)

// extension is what an expectation covers beyond the matrix of its query. Every cell of that matrix needs a line, while
// a cell of the extension is compared only if a line asks for it.
type extension struct {
	from, to []matrix.Endpoint
	ports    []matrix.Port
}

// extend returns the extension of q in each dimension that no flag of f limits.
func (e *expectation) extend(q resolvedQuery, f Query, found manifest.Manifests) (x extension, err error) {
	if len(f.From) == 0 {
		if x.from, err = e.otherEndpoints(fromField, found); err != nil {
			return x, err
		}
		x.from = slices.DeleteFunc(x.from, matrix.Endpoint.IsDomain) // policies cannot match a source by its domain
	}
	if len(f.To) == 0 {
		if x.to, err = e.otherEndpoints(toField, found); err != nil {
			return x, err
		}
	}
	if len(f.Ports) == 0 {
		x.ports = e.otherPorts(found.Cluster, q.ports)
	}
	return x, nil
}

// otherEndpoints returns the IPs, domains, hostNetwork pods and API server that the lines name in a field.
func (e *expectation) otherEndpoints(field int, found manifest.Manifests) (all []matrix.Endpoint, err error) {
	seen := endpointNames(found.Endpoints)
	for _, l := range e.lines {
		name := l.fields[field]
		if seen[name] || strings.Contains(name, "*") {
			continue
		}
		seen[name] = true
		endpoints, err := selectEndpoints(name, found)
		ip, _ := netip.ParseAddr(name)
		switch {
		case err != nil && ip.IsValid():
			return nil, fmt.Errorf("%s: %w", e.position(l), err)
		case err != nil: // the line is reported as matching no cell
		case ip.IsValid(), endpoints[0].Name == name:
			endpoints[0].Name = name
			all = append(all, endpoints[0])
		}
	}
	return all, nil
}

func endpointNames(endpoints []matrix.Endpoint) map[string]bool {
	all := map[string]bool{}
	for _, e := range endpoints {
		all[e.Name] = true
	}
	return all
}

// otherPorts returns ports that represent all those outside known, if a line has a wildcard in its port. It returns the
// lowest port of each class that neither the policies nor the lines can tell apart.
func (e *expectation) otherPorts(c policy.Cluster, known []matrix.Port) (all []matrix.Port) {
	byPattern := map[string]func(string) bool{}
	for _, l := range e.lines {
		if pattern := l.fields[portField]; strings.Contains(pattern, "*") {
			byPattern[pattern] = names.Glob(pattern)
		}
	}
	if len(byPattern) == 0 {
		return nil
	}
	globs, ranges := slices.Collect(maps.Values(byPattern)), portRanges(c)
	isKnown, isSingle := portSet(known), portSet(singlePorts(c))
	seen := map[string]bool{}
	for p := range everyPort {
		if isKnown[p] {
			continue
		}
		if isSingle[p] {
			all = append(all, p)
			continue
		}
		if class := portClass(p, ranges, globs); !seen[class] {
			seen[class] = true
			all = append(all, p)
		}
	}
	return all
}

func everyPort(yield func(matrix.Port) bool) {
	for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		for n := range uint16(math.MaxUint16) {
			if !yield(matrix.Port{Protocol: protocol, Number: n + 1}) {
				return
			}
		}
	}
}

// portClass returns a key that encodes the protocol of p, and the ranges and patterns that contain p.
func portClass(p matrix.Port, ranges []policy.Port, globs []func(string) bool) string {
	key := make([]byte, len(ranges)+len(globs))
	for i, r := range ranges {
		if r.Protocol == p.Protocol && r.First <= p.Number && p.Number <= r.Last {
			key[i] = 1
		}
	}
	text := p.String()
	for i, matches := range globs {
		if matches(text) {
			key[len(ranges)+i] = 1
		}
	}
	return p.Protocol.String() + string(key)
}

func portSet(ports []matrix.Port) map[matrix.Port]bool {
	set := map[matrix.Port]bool{}
	for _, p := range ports {
		set[p] = true
	}
	return set
}

// singlePorts returns the ports that a rule can single out: by number, by name, or as a port of the API server.
func singlePorts(c policy.Cluster) []matrix.Port {
	all := append(matrix.Ports(c), matrix.Port{Protocol: identity.TCP, Number: policy.APIServicePort})
	for _, endpoint := range c.APIServer {
		all = append(all, matrix.Port{Protocol: identity.TCP, Number: endpoint.Port()})
	}
	return all
}

// portRanges returns the distinct ranges of several ports in the policies.
func portRanges(c policy.Cluster) []policy.Port {
	ranges := map[policy.Port]bool{}
	for _, p := range c.Policies {
		for _, r := range p.AllRules() {
			for _, port := range r.Ports {
				if port.First < port.Last {
					ranges[port] = true
				}
			}
		}
	}
	return slices.Collect(maps.Keys(ranges))
}
