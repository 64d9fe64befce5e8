package uibackend

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// History returns a namespace's traffic history, or the reason why the user has none to read.
func (b *Backend) History(ctx context.Context, namespace string) (ui.History, error) {
	if len(validation.IsDNS1123Label(namespace)) > 0 {
		return ui.History{}, fmt.Errorf("%q is not the name of a namespace", namespace)
	}
	traffic, err := b.ReadHistory(ctx, cluster.HistoryQuery{Namespaces: []string{namespace}})
	switch {
	case apierrors.IsForbidden(err):
		return ui.History{UnavailableReason: err.Error() + "."}, nil
	case errors.Is(err, cluster.ErrNoHistory):
		return ui.History{UnavailableReason: fmt.Sprintf("%v. The agents record one with the setting %s.", err, cluster.HistorySetting)}, nil
	case err != nil:
		return ui.History{}, err
	}
	return describeHistory(traffic), nil
}

func describeHistory(traffic cluster.Traffic) ui.History {
	out := ui.History{
		Since: traffic.Since, Until: traffic.Until, PrecisionSeconds: int(history.RefreshInterval.Seconds()), Entries: []ui.HistoryEntry{},
	}
	for _, g := range traffic.Gaps {
		out.Gaps = append(out.Gaps, ui.HistoryGap{From: g.From, Until: g.Until, Node: g.Node, Cause: g.Reason})
	}
	for _, r := range traffic.Records {
		out.Entries = append(out.Entries, ui.HistoryEntry{
			FirstSeen: r.Summary.First, Time: r.Time, End: r.Direction, Verdict: r.Verdict, Protocol: r.Protocol, Audit: r.Audit, Scan: r.Summary.Scan,
			Source: describeHistoryPeer(r.Source), Destination: describeHistoryPeer(r.Destination), ServiceName: r.ServiceName,
		})
	}
	markSuperseded(out.Entries)
	return out
}

func describeHistoryPeer(p flow.Endpoint) ui.HistoryPeer {
	out := ui.HistoryPeer{Port: p.Port, APIServer: p.APIServer, Domain: p.Domain}
	if p.Owner != nil && p.Namespace != "" {
		out.Namespace, out.Workload = p.Namespace, p.Workload
		if !strings.Contains(p.Workload, history.Wildcard) {
			out.Target = p.Namespace + "/" + p.Workload
		}
		return out
	}
	// Only a single IP becomes a target. The first IP of a wider CIDR may never have been a peer.
	if cidrs := p.Summary.CIDRs; len(cidrs) > 0 && cidrs[0].IsSingleIP() {
		out.Target = p.Address.String()
		if p.Address.Is6() {
			out.Target = "[" + out.Target + "]"
		}
	}
	switch {
	case p.APIServer || p.Domain != "":
	case p.Owner != nil && p.Node == history.Wildcard:
		out.Node = "(several)"
	case p.Owner != nil:
		out.Node, out.Target = p.Node, "node/"+p.Node
	default:
		out.Summary, out.Unidentified = p.Summary.Name, p.Summary.Unidentified
	}
	return out
}

// markSuperseded selects the entry that the map shows for each connection and direction, and marks the others. An
// entry's time is imprecise, so an allowed entry supersedes a denial only if it is newer by more than that imprecision,
// or if it first appeared after the denial.
func markSuperseded(entries []ui.HistoryEntry) {
	type connection struct {
		client, server ui.HistoryPeer
		protocol       string
		direction      flow.Direction
	}
	keyOf := func(e ui.HistoryEntry) connection {
		e.Source.Target, e.Destination.Target = "", ""
		return connection{e.Source, e.Destination, e.Protocol, e.End}
	}
	current, lastAllowed := map[connection]int{}, map[connection]time.Time{}
	for i, e := range entries {
		key := keyOf(e)
		if other, found := current[key]; !found || supersedes(e, entries[other]) {
			current[key] = i
		}
		if e.Verdict == flow.Allowed {
			lastAllowed[key] = e.Time
		}
	}
	for i, e := range entries {
		key := keyOf(e)
		entries[i].Superseded = current[key] != i
		if e.Verdict == flow.Denied && lastAllowed[key].After(e.Time) {
			entries[i].Reason = "it was also allowed later"
		}
	}
}

// supersedes reports whether the newer of two entries of one connection replaces the older one on the map.
func supersedes(newer, older ui.HistoryEntry) bool {
	severity := func(e ui.HistoryEntry) int {
		switch {
		case e.Verdict == flow.Denied:
			return 2
		case e.Audit != nil:
			return 1
		}
		return 0
	}
	return severity(newer) >= severity(older) || newer.Time.Sub(older.Time) > history.RefreshInterval || newer.FirstSeen.After(older.Time)
}
