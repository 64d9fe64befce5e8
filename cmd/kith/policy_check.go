package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

type checkFlags struct {
	objectFlags
	from, to string
	ports    portList
}

// policyCheckCommand is `kith policy check`.
func (c console) policyCheckCommand(cluster *clusterFlags) *cobra.Command {
	f := checkFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "check --from POD|ADDRESS --to POD|ADDRESS --port PORT",
		Short: "Say whether one flow is allowed, and why",
		Long:  "Say whether one flow is allowed, and why: which policy and which rule decided, at both ends. The exit code is 0 also if it is\ndenied.",
		Example: c.examples(
			"policy check -n shop --from web --to api --port 8080/TCP    # in the cluster",
			"policy check -f policies/ -f pods.yaml --from shop/web --to 203.0.113.7 --port 443",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.check(cmd.Context(), f) },
	}
	f.add(cmd, "table", "json", "yaml")
	cmd.Flags().StringVar(&f.from, "from", "", "The source: a `pod` like NS/POD, or an address")
	cmd.Flags().StringVar(&f.to, "to", "", "The destination: a `pod` like NS/POD, or an address")
	cmd.Flags().Var(&f.ports, "port", "The destination's `port`, like 80/TCP")
	suggest(cmd, "from", cluster.completeEnd)
	suggest(cmd, "to", cluster.completeEnd)
	return cmd
}

func (c console) check(ctx context.Context, f checkFlags) error {
	switch {
	case f.from == "" || f.to == "":
		return errors.New("name both ends with --from and --to")
	case len(f.ports) == 0:
		return errors.New("name the port with --port, like 80/TCP")
	}
	found, err := f.read(ctx, c.err)
	if err != nil {
		return err
	}
	cells, err := f.cells(found)
	if err != nil {
		return err
	}
	return buffered(c.out, func(w io.Writer) error {
		for i, cell := range cells {
			if i > 0 && f.output.chosen == "yaml" {
				fmt.Fprintln(w, "---")
			}
			if err := printCheck(w, &f.output, cell); err != nil {
				return err
			}
		}
		return nil
	})
}

func (f checkFlags) cells(found manifest.Manifests) ([]matrix.Cell, error) {
	m := matrix.New(found.Cluster)
	namespace, err := f.namespace()
	if err != nil {
		return nil, err
	}
	from, err := oneEnd(f.from, namespace, found)
	if err != nil {
		return nil, fmt.Errorf("--from %w", err)
	}
	to, err := oneEnd(f.to, namespace, found)
	if err != nil {
		return nil, fmt.Errorf("--to %w", err)
	}
	var cells []matrix.Cell
	for _, p := range f.ports {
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

// oneEnd is the pod of a name, in a namespace if it names none, or with an address, or the address.
func oneEnd(text, namespace string, found manifest.Manifests) (matrix.End, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return endAt(a.Unmap(), found)
	}
	if !strings.Contains(text, "/") {
		text = namespace + "/" + text
	}
	for _, e := range found.Ends {
		if e.Name == text {
			return e, nil
		}
	}
	return host(text, found)
}

func printCheck(w io.Writer, output *format, cell matrix.Cell) error {
	if output.structured() {
		return output.write(w, newCell(cell))
	}
	v, port := cell.Verdict(), matrix.Port{Protocol: cell.Flow.Protocol, Number: cell.Flow.Port}
	fmt.Fprintf(w, "%s: %s → %s %s", verdict(cell.Allowed), shownEnd(*cell.From, cell.Flow.Source), shownEnd(*cell.To, cell.Flow.Destination), port)
	if cell.Family != "" {
		fmt.Fprintf(w, " over %s", cell.Family)
	}
	if cell.Flow.Hairpin {
		fmt.Fprint(w, " by a Service that leads back to it")
	}
	fmt.Fprintln(w)
	printDecision(w, v.Egress)
	printDecision(w, v.Ingress)
	return nil
}

// shownEnd is a pod's name with the address that was used.
func shownEnd(e matrix.End, a netip.Addr) string {
	if e.Name == a.String() {
		return e.Name
	}
	return fmt.Sprintf("%s (%s)", e.Name, a)
}

func printDecision(w io.Writer, d policy.Decision) {
	fmt.Fprintf(w, "  %-8s %-6s", d.Direction, verdict(d.Allowed))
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
