package observe

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// Limits on denial notices per batch: those sent, those received, and those sent for one pod or received from one
	// node.
	mostSaid, mostHeard, mostOfOne = 20, 50, 5
	// remoteDenialBytes is the memory for records of remote denials. It is taken from the budget for denied packets.
	memoryHeard = 3 << 20
)

// denialNotice is the message in which a node reports that it denied ingress from a pod on another node.
type claim struct {
	Protocol    uint8          `json:"protocol"`
	Source      netip.AddrPort `json:"source"`
	Destination netip.AddrPort `json:"destination"`
	Why         flow.Why       `json:"why"`

	at   time.Time
	node string
}

// notifySourceNodes sends a notice for each ingress denial of a remote pod to that pod's node, within the limits per
// batch.
func (o *Observer) tell(sights []flow.Sight, records []flow.Record) {
	if o.Tell == nil {
		return
	}
	said, of := 0, map[netip.Addr]int{}
	for i, r := range records {
		if r.Verdict != flow.Denied || r.End != flow.Ingress || r.Why == nil || r.Source.Who == nil || r.Source.Pod == "" || r.Source.Node == o.Node {
			continue
		}
		s := sights[i]
		if of[s.Source.Addr()]++; of[s.Source.Addr()] > mostOfOne {
			continue
		}
		note, err := json.Marshal(claim{Protocol: s.Protocol, Source: s.Source, Destination: s.Destination, Why: *r.Why})
		if err != nil || said == mostSaid {
			return
		}
		said++
		o.Tell(s.Source.Addr(), note)
	}
}

// Hear handles a notice from another node that it denied a connection from a local pod. its is that node's pod CIDRs.
// Hear ignores notices for destinations outside them, malformed notices, and those over the limits.
func (o *Observer) Hear(node string, its []netip.Prefix, note []byte) {
	if !o.hasRoom(node) {
		return
	}
	c := claim{at: time.Now(), node: node}
	within := func(all []netip.Prefix, a netip.AddrPort) bool {
		return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a.Addr()) })
	}
	if json.Unmarshal(note, &c) != nil || !within(its, c.Destination) || !printable(c.Why) {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if within(o.pods, c.Source) {
		o.claims = append(o.claims, c)
		o.came.Notify()
	}
}

// canAcceptNotice reports whether another notice from node fits in the current batch.
func (o *Observer) hasRoom(node string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	of := 0
	for _, c := range o.claims {
		if c.node == node {
			of++
		}
	}
	return o.heard != nil && len(o.claims) < mostHeard && of < mostOfOne
}

// isPrintable reports whether the text fields of w are safe to print to a terminal.
func printable(w flow.Why) bool {
	odd := func(r rune) bool { return !unicode.IsPrint(r) }
	return !slices.ContainsFunc(append([]string{w.Tier, w.Policy, w.Reason}, w.IsolatedBy...), func(s string) bool { return strings.ContainsFunc(s, odd) })
}

// recordRemoteDenials converts the received notices to flow records.
func (o *Observer) explainClaims(ctx context.Context) error {
	o.mu.Lock()
	claims := o.claims
	o.claims = nil
	o.mu.Unlock()
	if len(claims) == 0 {
		return nil
	}
	parts := make([]policy.Cluster, len(claims))
	err := o.Ask(ctx, func(now *compile.Compiler) {
		for i, c := range claims {
			parts[i] = now.Part(c.Source.Addr(), c.Destination.Addr())
		}
	})
	if err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, c := range claims {
		o.heard.ring.Add(flow.Record{
			Time: c.at, Node: c.node, Heard: true, End: flow.Ingress, Verdict: flow.Denied, Protocol: flow.Connection{Protocol: c.Protocol}.Name(),
			Source: o.explainer.party(c.Source, parts[i]), Destination: o.explainer.party(c.Destination, parts[i]), Why: o.explainer.claimed.one(c.Why),
		})
	}
	return nil
}
