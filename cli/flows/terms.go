package flows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
)

// Term is one word of the web UI's filter: [-][KEY:]VALUE. Each key corresponds to a flag of `kith flows`.
type Term struct {
	Text       string
	Key, Value string
	IsNegated  bool
	// Problem says why the term may match nothing. A name that the cluster lacks can still occur in records.
	Problem error
	// NeedsAgents is true if the term asks for details that a traffic history omits.
	NeedsAgents bool
	matches     flow.Matcher // nil if the term is invalid
}

// SplitTerms splits a filter into its terms, without resolving them.
func SplitTerms(text string) (all []Term) {
	for word := range strings.FieldsSeq(text) {
		t := Term{Text: word}
		t.Value, t.IsNegated = strings.CutPrefix(word, "-")
		_, nameErr := names.Parse(t.Value, endpointSyntax()) // an IPv6 address has colons too
		if key, value, hasKey := strings.Cut(t.Value, ":"); hasKey && nameErr != nil || slices.Contains(termKeys(), key) && hasKey {
			t.Key, t.Value = strings.ToLower(key), value
		}
		if t.Value != "" { // the user is still typing
			all = append(all, t)
		}
	}
	return all
}

func termKeys() []string {
	return []string{"ns", "namespace", "from", "to", "pod", "workload", "port", "protocol", "policy", "node"}
}

// ResolveTerms splits a filter into its terms, and looks up their names.
func ResolveTerms(ctx context.Context, r lookup.Resolver, text string) []Term {
	all := SplitTerms(text)
	for i := range all {
		all[i].resolve(ctx, r)
	}
	return all
}

// Finds reports whether r has what the term names, regardless of IsNegated.
func (t Term) Finds(r *flow.Record) bool { return t.matches != nil && t.matches(r) }

// Matches reports whether the term selects r. An invalid term selects nothing.
func (t Term) Matches(r *flow.Record) bool { return t.matches != nil && t.matches(r) != t.IsNegated }

func (t *Term) resolve(ctx context.Context, r lookup.Resolver) {
	if t.Key == "node" {
		matches := flow.Glob(t.Value)
		t.Problem, t.NeedsAgents = r.Check(ctx, names.Name{Kind: names.Node, Name: t.Value}), true
		t.matches = func(r *flow.Record) bool { return matches(r.Node) }
		return
	}
	alternatives, err := t.flagFilters(ctx, r)
	var matchers []flow.Matcher
	var problems []error
	for i := 0; err == nil && i < len(alternatives); i++ {
		v := View{Query: flow.Query{Filter: alternatives[i]}}
		if v.filter, err = v.newFilter(ctx, r); err != nil {
			break
		}
		matchers = append(matchers, v.filter.matchesConnection, v.servicePortMatcher(ctx, r))
		t.NeedsAgents = t.NeedsAgents || len(alternatives) <= 2 && v.agentOnlyFilters() != ""
		if len(v.filter.unconfirmedNames) > 0 {
			problems = append(problems, v.filter.unconfirmedNames[0].problem)
		}
	}
	if t.Problem = err; err != nil {
		return
	}
	t.matches = func(r *flow.Record) bool {
		return slices.ContainsFunc(matchers, func(m flow.Matcher) bool { return m(r) })
	}
	if len(problems) == len(alternatives) {
		t.Problem = mostHelpful(problems)
	}
}

// mostHelpful returns the first problem that suggests another name, or else the first.
func mostHelpful(problems []error) error {
	return problems[max(0, slices.IndexFunc(problems, func(err error) bool {
		missing, isMissing := errors.AsType[*names.NotFoundError](err)
		return isMissing && len(missing.Similar) > 0
	}))]
}

// flagFilters returns the filters of `kith flows` for the term. A record must match one of them.
func (t Term) flagFilters(ctx context.Context, r lookup.Resolver) (all []flow.Filter, err error) {
	word := strings.ToLower(t.Value)
	switch {
	case t.Key == "ns" || t.Key == "namespace":
		return []flow.Filter{{Namespace: t.Value}}, nil
	case t.Key == "pod":
		return []flow.Filter{{Pod: t.Value}}, nil
	case t.Key == "workload":
		return []flow.Filter{{Workload: t.Value}}, nil
	case t.Key == "policy":
		return []flow.Filter{{Policy: t.Value}}, nil
	case t.Key == "protocol" || t.Key == "" && slices.Contains([]string{"tcp", "udp", "sctp", "icmp", "icmpv6"}, word):
		return []flow.Filter{{Protocol: t.Value}}, nil
	case t.Key == "port" || t.Key == "" && isPort(t.Value):
		return portFilter(t.Value)
	case t.Key == "" && (word == "allowed" || word == "denied"):
		return []flow.Filter{{Verdict: flow.Verdict(word)}}, nil
	case t.Key == "" && word == "audit":
		return []flow.Filter{{Audit: true}}, nil
	case t.Key != "" && t.Key != "from" && t.Key != "to":
		return nil, fmt.Errorf("unknown term: use %s:, or a name without a port", strings.Join(termKeys(), ":, "))
	}
	for _, name := range meaningsOf(ctx, r, t.Value) {
		if t.Key != "to" {
			all = append(all, flow.Filter{From: []string{name}})
		}
		if t.Key != "from" {
			all = append(all, flow.Filter{To: []string{name}})
		}
	}
	return all, nil
}

// meaningsOf returns the names that text may refer to. As in --from, a single word is a namespace. If there is no such
// namespace, the word also names workloads and pods.
func meaningsOf(ctx context.Context, r lookup.Resolver, text string) []string {
	n, err := names.Parse(text, endpointSyntax())
	if err != nil || n.Kind != names.Namespace || lookup.MeansAPIServer(n) || !n.HasWildcard() && r.Check(ctx, n) == nil {
		return []string{text}
	}
	return []string{text, "*/*/" + text, "*/" + text}
}

func isPort(text string) bool {
	number, _, _ := strings.Cut(text, "/")
	return number != "" && strings.Trim(number, "0123456789") == ""
}

// portFilter parses NUMBER[/PROTOCOL[/IPv6]], the form in which the page shows ports.
func portFilter(text string) ([]flow.Filter, error) {
	number, protocol, _ := strings.Cut(strings.ToLower(text), "/")
	port, err := strconv.ParseUint(number, 10, 16)
	if err != nil || port == 0 {
		return nil, errors.New("not a port: use a number from 1 to 65535, as in port:5432 or port:5432/TCP")
	}
	f := flow.Filter{Port: uint16(port)}
	var isIPv6 bool
	if f.Protocol, isIPv6 = strings.CutSuffix(protocol, "/ipv6"); isIPv6 {
		f.From = []string{"::/0"}
	}
	return []flow.Filter{f}, nil
}

// MatchesPolicy reports whether the term selects the policy with the given NAMESPACE/NAME or NAME. applies is false if
// the term says nothing about a policy's name.
func (t Term) MatchesPolicy(name string) (matches, applies bool) {
	switch t.Key {
	case "":
		matches = strings.Contains(name, strings.ToLower(t.Value))
	case "policy":
		isNamed, err := flow.Query{Filter: flow.Filter{Policy: t.Value}}.Matcher()
		matches = err == nil && isNamed(&flow.Record{Decision: &flow.Decision{Policy: name}})
	case "ns", "namespace":
		namespace, _, isNamespaced := strings.Cut(name, "/")
		matches = isNamespaced && flow.Glob(t.Value)(namespace)
	default:
		return true, false
	}
	return matches != t.IsNegated, true
}
