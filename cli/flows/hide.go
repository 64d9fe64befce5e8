package flows

import (
	"context"
	"regexp"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

// testNamespacePrefix begins the names of the namespaces that `kith test` creates.
const testNamespacePrefix = "kith-test"

var testNamespacePattern = regexp.MustCompile(`^` + testNamespacePrefix + `-[a-z0-9]{5}$`)

// IsTestNamespace reports whether `kith test` has created the namespace.
func IsTestNamespace(name string) bool {
	return strings.HasPrefix(name, testNamespacePrefix) && testNamespacePattern.MatchString(name)
}

// MentionsTests reports whether a filter asks for the namespaces of `kith test`.
func MentionsTests(filter string) bool { return strings.Contains(filter, testNamespacePrefix) }

// newHiddenRecordMatcher returns a function that reports whether a record should be hidden, because it involves a `kith
// test` namespace that has been deleted. Nothing is hidden if v.IncludeTests is set or the query mentions such a
// namespace. A namespace that exists, or that the user may not read, is never hidden.
func (v View) newHiddenRecordMatcher(ctx context.Context, client *cluster.Client) func(flow.Record) bool {
	q := v.Query
	filters := strings.Join(slices.Concat(q.From, q.To, []string{q.Namespace, q.Pod, q.Policy}), " ")
	if v.IncludeTests || MentionsTests(filters) {
		return func(flow.Record) bool { return false }
	}
	cache := map[string]bool{}
	deleted := func(p flow.Endpoint) bool {
		if p.Owner == nil || !IsTestNamespace(p.Namespace) {
			return false
		}
		if _, known := cache[p.Namespace]; !known {
			n, err := client.API.CoreV1().Namespaces().Get(ctx, p.Namespace, metav1.GetOptions{})
			cache[p.Namespace] = apierrors.IsNotFound(err) || err == nil && n.DeletionTimestamp != nil
		}
		return cache[p.Namespace]
	}
	return func(r flow.Record) bool { return deleted(r.Source) || deleted(r.Destination) }
}
