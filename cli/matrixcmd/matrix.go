// Package matrixcmd evaluates which pods can reach each other, for `kith policy matrix` and `check`.
package matrixcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// Query selects the cells of a matrix.
type Query struct {
	From, To Selectors
	Ports    Ports
	// Namespace limits the sources and destinations to one namespace if From and To are empty. An empty Namespace
	// selects all namespaces.
	Namespace string
	// Expect is a file of expected verdicts.
	Expect   string
	Resolver lookup.Resolver
}

// Printer evaluates queries and prints their results.
type Printer struct {
	Out, Notes io.Writer
	Format     output.Format
}

// resolvedQuery is a Query whose selectors and ports have been resolved against a cluster.
type resolvedQuery struct {
	matrix   *matrix.Matrix
	from, to []matrix.Endpoint
	ports    []matrix.Port
	// omittedKinds is the Manifests.OmittedKinds of the input.
	omittedKinds []string
}

func (q resolvedQuery) cells() iter.Seq[matrix.Cell] { return q.matrix.Cells(q.from, q.to, q.ports) }

// Matrix prints the connectivity matrix. If f.Expect is set, it prints only the cells that differ from that file, and
// reports whether there are any.
func (p Printer) Matrix(ctx context.Context, found manifest.Manifests, f Query) (different bool, err error) {
	if err := p.rejectServiceIPs(ctx, f.Resolver, found, f.To...); err != nil {
		return false, fmt.Errorf("--to %w", err)
	}
	var expected *expectation
	if f.Expect != "" {
		if expected, err = readExpectation(f.Expect); err != nil {
			return false, err
		}
	}
	q, err := p.resolveQuery(found, &f, expected)
	switch onlyPolicies := (onlyPoliciesError{}); {
	case errors.As(err, &onlyPolicies):
		fmt.Fprintln(p.Notes, "note:", onlyPolicies)
		err = p.printEmpty()
	case err != nil:
	case expected == nil:
		err = p.printMatrix(q)
	default:
		different, err = p.compareWithExpectation(ctx, found, f, q, expected)
	}
	if err != nil {
		return false, err
	}
	return different, p.printOmittedKinds(p.Out, found.OmittedKinds)
}

// compareWithExpectation compares e with the matrix q, and with the further endpoints and ports that e covers.
func (p Printer) compareWithExpectation(ctx context.Context, found manifest.Manifests, f Query, q resolvedQuery, e *expectation) (different bool, err error) {
	x, err := e.extend(q, f, found)
	if err != nil {
		return false, err
	}
	if err := p.rejectServiceIPs(ctx, f.Resolver, found, slices.Sorted(maps.Keys(endpointNames(x.to)))...); err != nil {
		return false, fmt.Errorf("%s: %w", e.file, err)
	}
	p.noteNamedPeers(found.Cluster, slices.Concat(x.from, x.to))
	p.noteNodePorts(found.Cluster, x.to)
	return p.printExpectationDiff(f, q, e, x)
}

// printOmittedKinds ends a text result with the kinds that were not evaluated. For a list, it prints them with the
// notes, because scripts read every line of a list as a cell.
func (p Printer) printOmittedKinds(w io.Writer, names []string) error {
	if p.Format.Structured() || len(names) == 0 {
		return nil
	}
	if p.Format == "list" {
		w = p.Notes
	}
	_, err := io.WriteString(w, kinds.OmittedLine("", names))
	return err
}

// noPodsError returns the error for manifests that contain no pods. If they contain policies, and none of --from, --to
// and --expect is set, it returns an onlyPoliciesError. The caller treats that as success, because the user may only
// want to validate the policies.
func (q *Query) noPodsError(found manifest.Manifests, expected *expectation) error {
	policies := len(found.Cluster.Policies) + len(found.Cluster.Audited)
	cause := "the input contains no pods or workloads"
	if len(found.HostNetworkEndpoints) > 0 {
		cause = "all pods use the host network, where no policy applies"
	}
	if policies == 0 || expected != nil || len(q.From)+len(q.To) > 0 {
		return fmt.Errorf("%s, so there is nothing to evaluate", cause)
	}
	return onlyPoliciesError{cause: cause, policies: policies}
}

// onlyPoliciesError reports that the input has valid policies, but no pods to which they could apply.
type onlyPoliciesError struct {
	cause    string
	policies int
}

func (e onlyPoliciesError) Error() string {
	return fmt.Sprintf("%s, so the matrix is empty; valid policies: %d", e.cause, e.policies)
}

// resolveQuery resolves the selectors and ports of a query.
func (p Printer) resolveQuery(found manifest.Manifests, f *Query, expected *expectation) (q resolvedQuery, err error) {
	if len(found.Endpoints) == 0 {
		return resolvedQuery{}, f.noPodsError(found, expected)
	}
	if err := f.applyNamespace(found); err != nil {
		return resolvedQuery{}, err
	}
	q = resolvedQuery{matrix: matrix.New(found.Cluster), ports: f.Ports, omittedKinds: found.OmittedKinds}
	if q.from, err = f.From.endpoints(found); err != nil {
		return q, fmt.Errorf("--from %w", err)
	}
	if q.to, err = f.To.endpoints(found); err != nil {
		return q, fmt.Errorf("--to %w", err)
	}
	if i := slices.IndexFunc(q.from, matrix.Endpoint.IsDomain); i >= 0 {
		return q, fmt.Errorf("--from %s: policies cannot match a source by its domain", q.from[i].Name)
	}
	p.noteNamedPeers(found.Cluster, slices.Concat(q.from, q.to))
	p.noteNodePorts(found.Cluster, q.to)
	if len(q.ports) == 0 {
		q.ports = p.defaultPorts(found.Cluster, expected, q.to)
	}
	return q, nil
}

// applyNamespace limits both ends of the query to q.Namespace, as kubectl does, unless --from or --to is given.
func (q *Query) applyNamespace(found manifest.Manifests) error {
	namespace := q.Namespace
	if namespace == "" || len(q.From)+len(q.To) > 0 {
		return nil
	}
	if !slices.ContainsFunc(found.Endpoints, func(e matrix.Endpoint) bool { return e.Namespace == namespace }) {
		return fmt.Errorf("namespace %s has no pod: choose another with -n, or all with -A", namespace)
	}
	q.From, q.To = Selectors{namespace}, Selectors{namespace}
	return nil
}

// defaultPorts returns the ports to evaluate if --ports is not set: those in the --expect file, or else those in the
// policies and that of the API server if it is in to, or else TCP port 80. Without a file, it prints a note that
// lists them.
func (p Printer) defaultPorts(cluster policy.Cluster, expected *expectation, to []matrix.Endpoint) Ports {
	if expected != nil && len(expected.ports) > 0 {
		return expected.ports
	}
	ports := Ports(matrix.Ports(cluster))
	if https := (matrix.Port{Protocol: identity.TCP, Number: policy.APIServicePort}); slices.ContainsFunc(to, matrix.Endpoint.IsAPIServer) && !slices.Contains(ports, https) {
		ports = append(ports, https)
	}
	if len(ports) == 0 {
		ports = Ports{{Protocol: identity.TCP, Number: 80}}
	}
	if expected == nil {
		fmt.Fprintf(p.Notes, "note: ports %s; use --ports to select others\n", &ports)
	}
	return ports
}

// printEmpty prints an empty matrix.
func (p Printer) printEmpty() error {
	if p.Format.Structured() {
		return writeCells(p.Out, p.Format, func(func(jsonCell) bool) {})
	}
	return nil
}

func (p Printer) printMatrix(q resolvedQuery) error {
	switch {
	case p.Format.Structured():
		return writeCells(p.Out, p.Format, func(yield func(jsonCell) bool) {
			for each := range q.cells() {
				if !yield(newCell(each, q.omittedKinds)) {
					return
				}
			}
		})
	case p.Format == "list":
		return writeList(p.Out, q.cells())
	}
	return output.Buffered(p.Out, func(w io.Writer) error { return printGrids(w, q, output.Width()) })
}
