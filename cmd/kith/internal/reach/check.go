package reach

import (
	"fmt"
	"io"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// Pair is a source and a destination, each a pod or an IP address.
type Pair struct {
	From, To string
	Ports    Ports
	// Namespace is the default namespace for a pod name that does not include one.
	Namespace string
}

// Check prints the verdict and the deciding rules for each port of a pair.
func (p Printer) Check(found manifest.Manifests, f Pair) error {
	cells, err := f.cells(found)
	if err != nil {
		return err
	}
	return output.Buffered(p.Out, func(w io.Writer) error {
		for i, cell := range cells {
			if i > 0 && p.Format == "yaml" {
				fmt.Fprintln(w, "---")
			}
			if err := printCheck(w, p.Format, cell); err != nil {
				return err
			}
		}
		return nil
	})
}

func (pa Pair) cells(found manifest.Manifests) ([]matrix.Cell, error) {
	m := matrix.New(found.Cluster)
	from, err := resolveEndpoint(pa.From, pa.Namespace, found)
	if err != nil {
		return nil, fmt.Errorf("--from %w", err)
	}
	to, err := resolveEndpoint(pa.To, pa.Namespace, found)
	if err != nil {
		return nil, fmt.Errorf("--to %w", err)
	}
	var cells []matrix.Cell
	for _, p := range pa.Ports {
		for _, cell := range m.Between(&from, &to, p) {
			cells = append(cells, cell)
			if other, differs := m.Hairpin(cell); differs {
				cells = append(cells, other)
			}
		}
	}
	if len(cells) == 0 {
		return nil, fmt.Errorf("%s and %s have no address family in common", from.Name, to.Name)
	}
	return cells, nil
}

// resolveEndpoint returns the endpoint for text, which is an IP address or a pod name. A pod name without a namespace
// is looked up in namespace.
func resolveEndpoint(text, namespace string, found manifest.Manifests) (matrix.End, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return endpointForIP(a.Unmap(), found)
	}
	if !strings.Contains(text, "/") {
		text = namespace + "/" + text
	}
	for _, e := range found.Ends {
		if e.Name == text {
			return e, nil
		}
	}
	return hostNetworkPod(text, found)
}

func printCheck(w io.Writer, format output.Format, cell matrix.Cell) error {
	if format.Structured() {
		return format.Write(w, newCell(cell))
	}
	v, port := cell.Verdict(), matrix.Port{Protocol: cell.Flow.Protocol, Number: cell.Flow.Port}
	fmt.Fprintf(w, "%s: %s → %s %s", output.Verdict(cell.Allowed), formatEndpoint(*cell.From, cell.Flow.Source), formatEndpoint(*cell.To, cell.Flow.Destination), port)
	if cell.Family != "" {
		fmt.Fprintf(w, " over %s", cell.Family)
	}
	if cell.Flow.Hairpin {
		fmt.Fprint(w, " through a Service (hairpin)")
	}
	fmt.Fprintln(w)
	printDecision(w, v.Egress)
	printDecision(w, v.Ingress)
	return nil
}

// formatEndpoint returns the endpoint's name, followed by the IP address that was evaluated.
func formatEndpoint(e matrix.End, a netip.Addr) string {
	if e.Name == a.String() {
		return e.Name
	}
	return fmt.Sprintf("%s (%s)", e.Name, a)
}

func printDecision(w io.Writer, d policy.Decision) {
	fmt.Fprintf(w, "  %-8s %-6s", d.Direction, output.Verdict(d.Allowed))
	if d.Tier != "" {
		fmt.Fprintf(w, " tier %s", d.Tier)
		if d.Policy != (policy.Name{}) {
			fmt.Fprintf(w, ", policy %s, rule %d", d.Policy, d.Rule)
		}
		fmt.Fprintf(w, "\n%18s", "")
	} else {
		fmt.Fprint(w, " ")
	}
	fmt.Fprintln(w, d.Reason)
}

// Namespaces returns the namespaces of the pair's pods.
func (pa Pair) Namespaces() (all []string) {
	for _, text := range []string{pa.From, pa.To} {
		if namespace, _, named := strings.Cut(text, "/"); named {
			all = append(all, namespace)
		} else if _, err := netip.ParseAddr(text); err != nil {
			all = append(all, pa.Namespace)
		}
	}
	return all
}
