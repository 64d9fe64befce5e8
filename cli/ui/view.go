package ui

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/policy/flow"
)

// view is everything that the page shows about traffic, with what it lacks.
type view struct {
	traffic.View
	Sources Sources `json:"sources"`
	// History is nil while it is being read. HistoryError is set if the latest attempt to read it has failed.
	History      *History `json:"history"`
	HistoryError string   `json:"historyError,omitempty"`
	// IsFilterPending is true while the filter's names are being looked up. Meanwhile, only the records' own names match.
	IsFilterPending bool     `json:"isFilterPending,omitempty"`
	FilterNotes     []string `json:"filterNotes,omitempty"`
	// HiddenPolicies are the policies that the filter excludes, and PolicyFilterNotes name the terms that it ignores.
	HiddenPolicies    []string `json:"hiddenPolicies,omitempty"`
	PolicyFilterNotes []string `json:"policyFilterNotes,omitempty"`
}

// filterKey is a filter's text, with the default namespace of its names.
type filterKey struct{ text, namespace string }

// readView answers the page's poll. It never waits long for the cluster.
func (s *Server) readView(r *http.Request) (any, error) {
	parameters, inventory := r.URL.Query(), s.inventory.Load()
	key := filterKey{text: parameters.Get("filter"), namespace: parameters.Get("namespace")}
	terms := s.filters.get(r.Context(), key, func(ctx context.Context) ([]flows.Term, error) {
		return s.cluster.ResolveFilter(ctx, key.text, key.namespace), nil
	})
	if terms.isPending {
		terms.value = flows.ResolveTerms(r.Context(), lookup.Resolver{Namespace: key.namespace}, key.text)
	}
	history := s.readHistory(r.Context(), key.namespace)
	// The state of the sources is read first, so that it never claims records that the view lacks.
	v := view{Sources: s.cluster.Sources(), IsFilterPending: terms.isPending}
	if history.err != nil {
		v.HistoryError = history.err.Error()
	}
	q := traffic.Query{
		Now: time.Now(), Policy: parameters.Get("policy"), Pods: inventory.LabelSets,
		InScope: scopeMatcher(key, inventory), IsAnswering: v.Sources.isAnswering,
		Matches: func(r *flow.Record) bool {
			return !slices.ContainsFunc(terms.value, func(t flows.Term) bool { return !t.Matches(r) })
		},
	}
	if v.History = history.value; v.History != nil {
		q.History = v.History.Entries
	}
	if length := seconds(parameters, "range"); length > 0 {
		q.Since = q.Now.Add(-length)
		q.LayoutSince = q.Since.Add(-seconds(parameters, "selectedAgo"))
	}
	v.View, v.FilterNotes = s.table.View(q), s.filterNotes(terms.value, q.History)
	v.HiddenPolicies, v.PolicyFilterNotes = filterPolicies(inventory.Policies, key.text)
	return v, nil
}

// seconds returns a parameter as a duration, or 0 if it is not a number.
func seconds(parameters url.Values, name string) time.Duration {
	n, _ := strconv.ParseUint(parameters.Get(name), 10, 31)
	return time.Duration(n) * time.Second
}

func (s *Server) readHistory(ctx context.Context, namespace string) loaded[*History] {
	return s.histories.get(ctx, namespace, func(ctx context.Context) (*History, error) {
		h, err := s.cluster.History(ctx, namespace)
		return &h, err
	})
}

func (s Sources) isAnswering(node string) bool {
	return !slices.Contains(s.PendingNodes, node) && !slices.ContainsFunc(s.SilentNodes, func(o Outage) bool { return o.Node == node })
}

// scopeMatcher selects the records of the namespace. Like `kith flows`, it hides those of deleted `kith test`
// namespaces unless the user asks for one.
func scopeMatcher(key filterKey, inventory *Inventory) flow.Matcher {
	showsTests := inventory.IncludeTests || flows.MentionsTests(key.text+" "+key.namespace)
	isHidden := func(namespace string) bool {
		return !showsTests && flows.IsTestNamespace(namespace) && !slices.Contains(inventory.Namespaces, namespace)
	}
	return func(r *flow.Record) bool {
		client, server := r.Source.PodNamespace(), r.Destination.PodNamespace()
		return (key.namespace == "" || client == key.namespace || server == key.namespace) && !isHidden(client) && !isHidden(server)
	}
}

// filterNotes names the terms that match nothing for a known reason, and those that exclude the history.
func (s *Server) filterNotes(terms []flows.Term, h traffic.History) (notes []string) {
	for _, t := range terms {
		if t.Problem != nil {
			if _, isRecorded := s.table.Newest(h, t.Finds); !isRecorded {
				notes = append(notes, fmt.Sprintf("%s: %v", t.Text, t.Problem))
				continue
			}
		}
		if t.NeedsAgents && !h.IsEmpty() {
			notes = append(notes, t.Text+": the traffic history has no pods, nodes or policies, so this term finds only the agents' records")
		}
	}
	return notes
}

func filterPolicies(policies []Policy, filter string) (hidden, notes []string) {
	for _, t := range flows.SplitTerms(filter) {
		if _, applies := t.MatchesPolicy(""); !applies {
			notes = append(notes, t.Text+": ignored, because policies are filtered only by a part of their name, policy: and ns:")
		}
		for _, p := range policies {
			if matches, _ := t.MatchesPolicy(p.Name); !matches {
				hidden = append(hidden, p.Name)
			}
		}
	}
	return hidden, notes
}
