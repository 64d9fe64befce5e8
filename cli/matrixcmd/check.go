package matrixcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// CheckQuery is a source and a destination, each a name in CheckSyntax.
type CheckQuery struct {
	From, To string
	Ports    Ports
	Resolver lookup.Resolver
}

// Check prints the verdict and the deciding rules for each port of a pair. If the names refer to several pods, it
// prints one pair of pods for each distinct result.
func (p Printer) Check(ctx context.Context, found manifest.Manifests, f CheckQuery) error {
	from, err := resolveEndpoints(ctx, f.Resolver, f.From, found)
	if err != nil {
		return fmt.Errorf("--from %w", err)
	}
	to, err := resolveEndpoints(ctx, f.Resolver, f.To, found)
	if err != nil {
		return fmt.Errorf("--to %w", err)
	}
	if err := p.rejectServiceIPs(ctx, f.Resolver, found, f.To); err != nil {
		return fmt.Errorf("--to %w", err)
	}
	switch pairs := len(from) * len(to); {
	case from[0].IsDomain():
		return fmt.Errorf("--from %s: there is no such pod or Service, and policies cannot match a source by its domain", f.From)
	case pairs > maxPairs:
		return fmt.Errorf("%s and %s make %d pairs of pods, and the limit is %d: name a single pod at one end", f.From, f.To, pairs, maxPairs)
	case pairs > 1:
		fmt.Fprintf(p.Notes, "note: evaluated %d sources and %d destinations; showing one pair for each distinct result\n", len(from), len(to))
	}
	p.noteNamedPeers(found.Cluster, []matrix.Endpoint{from[0].Endpoint, to[0].Endpoint})
	p.noteNodePorts(found.Cluster, []matrix.Endpoint{to[0].Endpoint})
	if s := to[0].service; s != nil && s.Headless {
		fmt.Fprintf(p.Notes, "note: %s is headless, so clients connect to the pods' own ports and no targetPort applies\n", s.Object())
	}
	cells, err := f.distinctCells(ctx, found, from, to)
	if err != nil {
		return err
	}
	return output.Buffered(p.Out, func(w io.Writer) error {
		for i, cell := range cells {
			if i > 0 && p.Format == "yaml" {
				fmt.Fprintln(w, "---")
			}
			if err := printCheck(w, p.Format, cell, found.OmittedKinds); err != nil {
				return err
			}
		}
		return p.printOmittedKinds(w, found.OmittedKinds)
	})
}

// maxPairs limits the time that Check takes.
const maxPairs = 10000

// distinctCells evaluates all pairs of endpoints, and returns the first cell of each port and result.
func (pa CheckQuery) distinctCells(ctx context.Context, found manifest.Manifests, from, to []namedEndpoint) (cells []checkedCell, err error) {
	c := withSourceListed(found.Cluster, from[0].Endpoint)
	outside := outsideClients{Cluster: c, resolver: pa.Resolver, frontends: found.Frontends, isListed: map[string]bool{}}
	m, seen := matrix.New(c), map[string]bool{}
	add := func(requested matrix.Port, cell matrix.Cell) {
		v, uncertainty := cell.Verdict(), cmp.Or(egressUncertainty(c, cell), outside.ingressUncertainty(ctx, m, cell))
		key := fmt.Sprint(requested, uncertainty != "", cell.Flow.Port, cell.Family, cell.Flow.Hairpin, decisionKey(v.Egress), decisionKey(v.Ingress))
		if !seen[key] {
			seen[key], cells = true, append(cells, checkedCell{cell, uncertainty})
		}
	}
	for _, requested := range pa.Ports {
		for _, dst := range to {
			port, err := dst.targetPort(requested, c)
			if err != nil {
				return nil, err
			}
			for _, src := range from {
				if src.Name == dst.Name && len(from) > 1 && len(to) > 1 {
					continue // among replicas, a pod's connection to itself is not what the user asks about
				}
				for _, cell := range m.PairCells(&src.Endpoint, &dst.Endpoint, port) {
					add(requested, cell)
					if other, differs := m.Hairpin(cell); differs {
						add(requested, other)
					}
				}
			}
		}
	}
	if len(cells) == 0 {
		return nil, fmt.Errorf("%s and %s have no address family in common", from[0].Name, to[0].Name)
	}
	return cells, nil
}

// decisionKey identifies a decision without its reason, which names the pods.
func decisionKey(d policy.Decision) string { return fmt.Sprintln(d.Allowed, d.Tier, d.Policy, d.Rule) }

func printCheck(w io.Writer, format output.Format, cell checkedCell, omittedKinds []string) error {
	result := newCell(cell.Cell, omittedKinds)
	if cell.uncertainty != "" {
		denial := result.Ingress
		if !cell.Verdict().Egress.Allowed {
			denial = result.Egress
		}
		result.Verdict, denial.Verdict = unknownVerdict, unknownVerdict
		denial.Reason += ", but " + cell.uncertainty
	}
	if format.Structured() {
		return format.Write(w, result)
	}
	port := matrix.Port{Protocol: cell.Flow.Protocol, Number: cell.Flow.Port}
	fmt.Fprintf(w, "%s: %s → %s %s", result.Verdict, formatEndpoint(*cell.From, cell.Flow.Source), formatEndpoint(*cell.To, cell.Flow.Destination), port)
	if cell.Family != "" {
		fmt.Fprintf(w, " over %s", cell.Family)
	}
	if cell.Flow.Hairpin {
		fmt.Fprint(w, " through a Service (hairpin)")
	}
	fmt.Fprintln(w)
	printDecision(w, policy.Egress, result.Egress)
	printDecision(w, policy.Ingress, result.Ingress)
	return nil
}

// formatEndpoint returns the endpoint's name, followed by the IP address that was evaluated.
func formatEndpoint(e matrix.Endpoint, a netip.Addr) string {
	if e.Name == a.String() {
		return e.Name
	}
	return fmt.Sprintf("%s (%s)", e.Name, a)
}

func printDecision(w io.Writer, direction policy.Direction, d *jsonDecision) {
	fmt.Fprintf(w, "  %-8s %-6s", direction, d.Verdict)
	if d.Tier != nil {
		fmt.Fprintf(w, " tier %s", *d.Tier)
		if d.Policy != nil {
			fmt.Fprintf(w, ", policy %s, rule %d", *d.Policy, *d.Rule)
		}
		fmt.Fprintf(w, "\n%18s", "")
	} else {
		fmt.Fprint(w, " ")
	}
	fmt.Fprintln(w, d.Reason)
}

// Namespaces returns the namespaces of the pair's pods. It leaves out a name that is invalid, which Check reports.
func (pa CheckQuery) Namespaces(ctx context.Context) (all []string) {
	for _, text := range []string{pa.From, pa.To} {
		n, err := pa.Resolver.Parse(ctx, text, CheckSyntax(), names.Catalog{})
		if namespace := n.WithDefaultNamespace(pa.Resolver.Namespace).SingleNamespace(); err == nil && namespace != "" && (namespace == pa.Resolver.Namespace || !namesAPIServer(n, names.Catalog{})) {
			all = append(all, namespace)
		}
	}
	return all
}
