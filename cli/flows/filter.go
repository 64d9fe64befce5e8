package flows

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
)

// filter selects flow records by name. Agents know only the selectors of flow.Filter and reject unknown fields in
// a query, so the CLI sends them a wider query, and filters their response.
type filter struct {
	// agentQuery matches at least the selected records. If isExact, it matches no others and has the user's limit.
	agentQuery flow.Query
	isExact    bool
	// A record is selected if the matcher always accepts it and it meets all conditions. If inverted is set, the record
	// must fail at least one condition instead.
	always     flow.Matcher
	conditions []flow.Matcher
	inverted   bool
	// unconfirmedNames lists the names that have been found neither in the cluster nor in a record.
	unconfirmedNames []unconfirmedName
	podFlags         []string // the flags, with their values, that name individual pods
}

// newFilter parses the names in v and looks them up.
func (v View) newFilter(ctx context.Context, r lookup.Resolver) (f *filter, err error) {
	q := v.Query
	f = &filter{agentQuery: q, isExact: true, inverted: q.Not}
	f.agentQuery.Pod, f.agentQuery.Workload = "", ""
	if f.always, err = (flow.Query{Last: q.Last, Filter: flow.Filter{Verdict: q.Verdict, Audit: q.Audit}}).Matcher(); err != nil {
		return nil, err
	}
	if err := f.addPlainFields(ctx, r, q.Filter); err != nil {
		return nil, err
	}
	if f.agentQuery.From, err = f.addEndpointNames(ctx, r, "--from", q.From); err != nil {
		return nil, err
	}
	if f.agentQuery.To, err = f.addEndpointNames(ctx, r, "--to", q.To); err != nil {
		return nil, err
	}
	if err := errors.Join(f.addPod(ctx, r, q.Pod), f.addWorkload(ctx, r, q.Workload), f.addLabels(ctx, r, v.Labels, q.Namespace)); err != nil {
		return nil, err
	}
	if q.Not && len(f.conditions) == 0 {
		return nil, errors.New("--not requires a filter to invert: specify a namespace, pod, source, destination, port, protocol or policy")
	}
	if !f.isExact {
		f.agentQuery.Last = 0
		if q.Not {
			f.agentQuery.Filter = flow.Filter{Verdict: q.Verdict, Audit: q.Audit}
		}
	}
	return f, nil
}

// matches reports whether r is selected. It does not compare r's time.
func (f *filter) matches(r flow.Record) bool {
	return r.Lost > 0 && f.always(&r) || f.matchesConnection(&r)
}

// matchesConnection is like matches for a record that reports no loss.
func (f *filter) matchesConnection(r *flow.Record) bool {
	return f.always(r) && slices.ContainsFunc(f.conditions, func(m flow.Matcher) bool { return !m(r) }) == f.inverted
}

// addPlainFields adds the fields of q that every agent evaluates exactly.
func (f *filter) addPlainFields(ctx context.Context, r lookup.Resolver, q flow.Filter) error {
	if n, err := names.Parse(q.Namespace, endpointSyntax()); q.Namespace != "" && (err != nil || n.Kind != names.Namespace) {
		return fmt.Errorf("-n %s: not the name of a namespace", q.Namespace)
	}
	for _, field := range []flow.Filter{{Namespace: q.Namespace}, {Policy: q.Policy}, {Port: q.Port}, {Protocol: q.Protocol}} {
		query := flow.Query{Last: 1, Filter: field}
		matches, err := query.Matcher()
		switch {
		case err != nil:
			return err
		case field.Namespace != "":
			err = r.Check(ctx, names.Name{Kind: names.Namespace, Namespace: q.Namespace, Name: q.Namespace})
			f.addUnconfirmed(unconfirmedName{flag: "-n " + q.Namespace, problem: err, matches: matches, searches: []flow.Query{query}})
		case field.Policy != "":
			f.addUnconfirmed(unconfirmedName{flag: "--policy " + q.Policy, problem: r.CheckPolicy(ctx, q.Policy), matches: matches, searches: []flow.Query{query}})
		case field.Port == 0 && field.Protocol == "":
			continue
		}
		f.conditions = append(f.conditions, matches)
	}
	return nil
}

func endpointSyntax() names.Syntax { return names.Syntax{UnqualifiedKind: names.Namespace} }

// addEndpointNames adds the names of --from or --to, one of which must match. It returns the selectors for the agents.
func (f *filter) addEndpointNames(ctx context.Context, r lookup.Resolver, flag string, texts []string) (selectors []string, err error) {
	var alternatives []flow.Matcher
	agentsCanFilter := true
	for _, text := range texts {
		n, err := parseName(ctx, r, text, endpointSyntax())
		if err != nil {
			return nil, fmt.Errorf("%s %w", flag, err)
		}
		matcher := f.resolve(ctx, r, flag, n, flow.Filter{From: []string{text}})
		if flag == "--from" {
			alternatives = append(alternatives, matcher.matchesSource)
		} else {
			alternatives = append(alternatives, matcher.matchesDestination)
		}
		wider := matcher.agentSelectors()
		f.isExact = f.isExact && slices.Equal(wider, []string{text})
		selectors, agentsCanFilter = append(selectors, wider...), agentsCanFilter && wider != nil
	}
	if len(texts) > 0 {
		f.conditions = append(f.conditions, func(r *flow.Record) bool {
			return slices.ContainsFunc(alternatives, func(m flow.Matcher) bool { return m(r) })
		})
	}
	if !agentsCanFilter {
		return nil, nil
	}
	return selectors, nil
}

// parseName parses a name. Only KIND/NAME gets the default namespace. A single word or a label selector matches in all
// namespaces.
func parseName(ctx context.Context, r lookup.Resolver, text string, s names.Syntax) (names.Name, error) {
	n, err := r.Parse(ctx, text, s, names.Catalog{})
	if n.Kind != names.Labels && strings.Contains(text, "/") {
		n = n.WithDefaultNamespace(r.Namespace)
	}
	return n, err
}

func (f *filter) addPod(ctx context.Context, r lookup.Resolver, text string) error {
	if text == "" {
		return nil
	}
	n, err := parseName(ctx, r, text, names.Syntax{UnqualifiedKind: names.Pod})
	if err != nil {
		return fmt.Errorf("--pod %w", err)
	}
	matcher := f.resolve(ctx, r, "--pod", n, flow.Filter{Pod: text})
	if n.Kind == names.Pod && (text == n.Name || text == n.Namespace+"/"+n.Name) {
		f.conditions, f.agentQuery.Pod = append(f.conditions, matcher.matchesEither), text
		return nil
	}
	f.addEitherEndpoint(matcher)
	return nil
}

// addWorkload adds --workload, whose KIND/NAME matches in all namespaces and may have a wildcard in the kind.
func (f *filter) addWorkload(ctx context.Context, r lookup.Resolver, text string) error {
	if text == "" {
		return nil
	}
	n, err := r.Parse(ctx, text, names.Syntax{UnqualifiedKind: names.Workload, QualifiedKind: names.Workload}, names.Catalog{})
	if err != nil {
		return fmt.Errorf("--workload %w", err)
	}
	if n.Namespace != strings.ToLower(n.Namespace) {
		n.Namespace, n.Name = "", text
	}
	f.addEitherEndpoint(f.resolve(ctx, r, "--workload", n, flow.Filter{Workload: text}))
	return nil
}

func (f *filter) addLabels(ctx context.Context, r lookup.Resolver, text, namespace string) error {
	if text == "" {
		return nil
	}
	n, err := names.ParseLabels(text)
	if err != nil {
		return fmt.Errorf("-l %s: %w", text, err)
	}
	f.addEitherEndpoint(f.resolve(ctx, r, "-l", n.WithDefaultNamespace(namespace), flow.Filter{}))
	return nil
}

// addEitherEndpoint adds a name that the source or the destination must match, and that agents cannot evaluate.
func (f *filter) addEitherEndpoint(matcher endpointMatcher) {
	f.conditions, f.isExact = append(f.conditions, matcher.matchesEither), false
	if matcher.Kind.IsWorkload() || matcher.Kind == names.Pod {
		f.agentQuery.Pod = cmp.Or(f.agentQuery.Pod, matcher.podPattern())
	}
}

// resolve looks up a name. literal is the agents' filter for the name's text.
func (f *filter) resolve(ctx context.Context, r lookup.Resolver, flag string, n names.Name, literal flow.Filter) endpointMatcher {
	matcher := endpointMatcher{Name: n}
	if flag != "-l" {
		matcher.literal, _ = flow.Query{Filter: literal}.Matcher() // nil for a form that agents do not accept
	}
	u := unconfirmedName{flag: flag + " " + n.Text, isService: n.Kind == names.Service}
	if u.isService {
		matcher.services, u.problem = r.Services(ctx, n)
	} else {
		u.problem = r.Check(ctx, n)
	}
	if lookup.MeansAPIServer(n) {
		// The API server exists, even if the user may not read its Service in namespace default.
		return matcher
	}
	u.matches, u.searches = matcher.matchesEither, []flow.Query{{}}
	if wider := matcher.agentSelectors(); wider != nil && flag != "--workload" {
		u.searches = []flow.Query{{Filter: flow.Filter{From: wider}}, {Filter: flow.Filter{To: wider}}}
	} else if n.Kind.IsWorkload() {
		u.searches = []flow.Query{{Filter: flow.Filter{Pod: matcher.podPattern()}}}
	}
	f.addUnconfirmed(u)
	if n.Kind == names.Pod {
		f.podFlags = append(f.podFlags, u.flag)
	}
	return matcher
}
