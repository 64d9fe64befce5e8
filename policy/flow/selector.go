package flow

import (
	"errors"
	"strings"

	"github.com/kithnet/kith/internal/names"
)

// selector reports whether an endpoint of a flow matches.
type selector func(Endpoint) bool

// parseSelector parses an endpoint selector: a namespace, NS/NAME, LABELS, NS/LABELS, an IP or a CIDR. Names may
// contain the wildcard *.
//
// Agents accept only these forms in a Query, so the CLI translates other names into them. svc/db is
// therefore the pod db in the namespace svc.
func parseSelector(text string) (selector, error) {
	n, err := names.Parse(text, names.Syntax{UnqualifiedKind: names.Namespace, IsNamespace: func(string) bool { return true }})
	switch {
	case err != nil:
		return nil, err
	case n.Kind == names.IP:
		return func(e Endpoint) bool { return e.Address == n.Addr }, nil
	case n.Kind == names.CIDR:
		return func(e Endpoint) bool { return n.Prefix.Contains(e.Address) }, nil
	case n.Kind != names.Labels && strings.Count(text, "/") > 1:
		return nil, errors.New("use a namespace, NS/NAME, LABELS, NS/LABELS, an address or a network")
	case n.Kind == names.Labels || n.Kind == names.Namespace:
		return func(e Endpoint) bool {
			return e.QualifiedPodName() != "" && n.Matches(names.Object{Kind: names.Pod, Namespace: e.Namespace, Labels: e.Labels})
		}, nil
	}
	matches := Glob(text)
	return func(e Endpoint) bool { return e.QualifiedPodName() != "" && matches(e.QualifiedPodName()) }, nil
}

// Glob returns a matcher for pattern, in which * matches any string.
func Glob(pattern string) func(string) bool { return names.Glob(pattern) }
