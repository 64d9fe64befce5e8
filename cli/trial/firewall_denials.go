package trial

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
)

const (
	// scannerPorts is the number of unserved ports that a client must try to count as a scanner.
	scannerPorts = 5
	// maxPrintedDenials limits the denials that are printed during a trial, so that a scan cannot push the prompt off
	// the screen.
	maxPrintedDenials = 20
)

// firewallDenials collects the records of the node firewall during a trial. It separates the clients that the trial has
// cut off from the port scans that every public address receives.
type firewallDenials struct {
	// filtersBefore has each node's firewall before the trial.
	filtersBefore map[string]nodefirewall.Filter

	mu            sync.Mutex
	unservedPorts map[netip.Addr][]uint16
	distinct      map[string]flow.Record
}

func newFirewallDenials(a *accessCheck) *firewallDenials {
	d := &firewallDenials{filtersBefore: map[string]nodefirewall.Filter{}, unservedPorts: map[netip.Addr][]uint16{}, distinct: map[string]flow.Record{}}
	// The baseline is the firewall after all earlier unconfirmed trials have expired. Otherwise, what such a trial
	// denies would not count as a new denial.
	at := time.Now()
	for _, o := range a.before {
		if o.InTrial && o.Window.Until.After(at) {
			at = o.Window.Until
		}
	}
	for i, agent := range a.agents {
		network := nodefirewall.Network{APIServerPorts: a.exposures[i].ManagementPorts}
		d.filtersBefore[agent.Node] = nodefirewall.Enforced(nodefirewall.Select(a.before, agent.Object.Labels), network, at)
	}
	return d
}

// add records r. If r is a new distinct denial that the trial has caused, add returns the number of distinct denials so
// far. Otherwise it returns 0.
func (d *firewallDenials) add(r flow.Record) (count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	client, dialed := r.Source.Address, netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)
	if tried := d.unservedPorts[client]; r.Firewall == flow.TargetUnserved {
		if len(tried) < scannerPorts && !slices.Contains(tried, dialed.Port()) {
			d.unservedPorts[client] = append(tried, dialed.Port())
		}
		return 0
	}
	protocol := map[string]identity.Protocol{"TCP": identity.TCP, "UDP": identity.UDP, "SCTP": identity.SCTP}[r.Protocol]
	before := d.filtersBefore[r.Node].Decide(nodefirewall.Connection{Client: client, Protocol: protocol, Dialed: dialed, Server: dialed})
	key := fmt.Sprintln(r.Node, client, r.Protocol, dialed.Port(), r.Firewall)
	if _, known := d.distinct[key]; known || r.Destination.Owner != nil && !before.Allowed {
		return 0
	}
	d.distinct[key] = r
	return len(d.distinct)
}

func (d *firewallDenials) addAndPrint(w io.Writer, r flow.Record) {
	switch count := d.add(r); {
	case count == maxPrintedDenials+1:
		fmt.Fprintln(w, "kith flows --firewall shows further denials.")
	case count > 0 && count <= maxPrintedDenials:
		fmt.Fprintln(w, r)
	}
}

// denialRecord returns the record that a connection would cause with its next packet.
func denialRecord(node string, c agentapi.DeniedConnection) flow.Record {
	r := flow.Record{
		Time: time.Now(), Node: node, Verdict: flow.Denied, Protocol: "TCP", Firewall: flow.TargetConnection,
		Source: flow.Endpoint{Address: c.Client.Addr()}, Destination: flow.Endpoint{Address: c.Dialed.Addr(), Port: c.Dialed.Port(), Owner: &flow.Owner{Node: node}},
	}
	if c.Management {
		r.Decision = &flow.Decision{Tier: nodefirewall.ManagementTier}
	}
	return r
}

// isExpected reports whether a denial is no reason to roll back. Port scans are expected, and so are new clients that a
// management list refuses. Cut SSH connections are expected too, because some password guesser always has one open.
//
// A cut connection is a reason to roll back, even an idle one to a node process, except on port 22, or if it was silent
// for 20 seconds and its client did not answer a TCP probe before the trial. So is a new connection to a served port,
// unless its client also tried five ports on which nothing listens.
func (d *firewallDenials) isExpected(r flow.Record) bool {
	toManagement := r.Decision != nil && r.Tier == nodefirewall.ManagementTier
	if r.Firewall == flow.TargetConnection {
		return toManagement && r.Destination.Port == nodefirewall.SSHPort
	}
	return toManagement || len(d.unservedPorts[r.Source.Address]) >= scannerPorts
}

// result describes the denials that count as problems, and returns the number of the others.
func (d *firewallDenials) result() (problems []string, expected int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.distinct {
		if d.isExpected(r) {
			expected++
		} else {
			problems = append(problems, r.String())
		}
	}
	slices.Sort(problems)
	return problems, expected
}

func firewallQuery(since time.Time) flow.Query {
	return flow.Query{Since: since, Firewall: true, Filter: flow.Filter{Verdict: flow.Denied}}
}

// follow prints new denials until ctx is done. It does not classify the denials, because a client may turn out to be a
// scanner later.
func (d *firewallDenials) follow(ctx context.Context, a *accessCheck, since time.Time) {
	q := firewallQuery(since)
	q.Follow = true
	_ = a.Follow(ctx, a.agents, q, cluster.Follower{
		// Warnings are dropped, because the stream of the policies' records warns about the same agents.
		Warn: func(string) {},
		OnRecord: func(r flow.Record) error {
			d.addAndPrint(a.out, r)
			return nil
		},
	})
}

// finalProblems adds the nodes' stored records, and returns what rules out an automatic confirmation.
func (d *firewallDenials) finalProblems(ctx context.Context, a *accessCheck, since time.Time) []string {
	records, failed := a.AllRecords(ctx, a.agents, firewallQuery(since))
	for _, r := range records {
		d.add(r)
	}
	problems, expected := d.result()
	if expected > 0 {
		fmt.Fprintf(a.out, "Denials that do not count, because they are port scans or unlisted clients of management ports: %d.\n", expected)
	}
	if len(problems) > 0 {
		fmt.Fprintln(a.out, "These denials may be real clients:")
	}
	return append(problems, recordedProblems(nil, nil, a.agents, failed)...)
}
