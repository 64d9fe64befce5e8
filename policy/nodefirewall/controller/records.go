package controller

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// Recorder converts the packets that the firewall logs to flow records.
type Recorder struct {
	Controller *Controller
	// ReadLog calls handle with logged packets and the number of lost messages, until ctx is canceled or reading fails.
	ReadLog     func(ctx context.Context, handle func(all []flow.KernelEvent, lost uint64)) error
	ServiceName func(protocol string, destination netip.AddrPort) string
	Store       func([]flow.Record)

	// node and verdicts are reused across records. flow.Ring merges repeats only if their Decision and Audit pointers
	// are equal.
	node     *flow.Owner
	verdicts map[string]*flow.Audit
	version  string // of the NodeFirewalls that verdicts come from
}

// Run records from the time at which the cluster first has a NodeFirewall, until ctx is canceled.
func (r *Recorder) Run(ctx context.Context) error {
	c := r.Controller
	// Reading starts as soon as a NodeFirewall exists, without waiting for the table. A connection that the new table cuts
	// may send no packets after the first ones.
	if c.AwaitAnyFirewall(ctx); ctx.Err() != nil || !c.Logging().Enabled {
		return nil
	}
	r.node = &flow.Owner{Node: c.Node}
	for backoff := new(task.Backoff); ctx.Err() == nil; {
		if err := r.ReadLog(ctx, r.record); err != nil {
			c.Log.Warn("failed to receive the node firewall's packets; retrying", "error", err)
			r.Store([]flow.Record{r.lossRecord(1, "this is a lower bound; "+err.Error())})
		}
		task.Sleep(ctx, backoff.Next())
	}
	return nil
}

func (r *Recorder) lossRecord(count uint64, cause string) flow.Record {
	return flow.Record{Time: time.Now(), Node: r.Controller.Node, Firewall: flow.TargetServed, Lost: count, LossCause: cause}
}

func (r *Recorder) record(packets []flow.KernelEvent, lost uint64) {
	s := r.Controller.settledState()
	if version := nodefirewall.Version(s.selected); version != r.version || r.verdicts == nil {
		r.version, r.verdicts = version, map[string]*flow.Audit{}
	}
	var records []flow.Record
	if lost > 0 {
		records = append(records, r.lossRecord(lost, "the agent's NFLOG buffer overflowed"))
	}
	for _, p := range packets {
		if d, ok := nodefirewall.DenialOf(p.Prefix); ok {
			r.Controller.Proofs.noteDenied(p.Source.Addr())
			records = append(records, r.build(s, d, p))
		} else if strings.HasSuffix(p.Prefix, nodefirewall.OverflowSuffix) {
			records = append(records, r.lossRecord(1, "this is a lower bound; the node's limit of records per second was exceeded"))
		}
	}
	r.Store(records)
}

func (r *Recorder) build(s state, d nodefirewall.Denial, p flow.KernelEvent) flow.Record {
	c := nodefirewall.Connection{Client: p.Source.Addr(), Protocol: identity.Protocol(p.Protocol), Dialed: cmp.Or(p.Service, p.Destination), Server: p.Destination}
	record := flow.Record{
		Time: p.At, Node: r.Controller.Node, Direction: flow.Ingress, Verdict: flow.Denied, Protocol: p.ProtocolName(), Firewall: d.Target,
		Source: flow.Endpoint{Address: c.Client, Port: p.Source.Port()}, Destination: flow.Endpoint{Address: c.Dialed.Addr(), Port: c.Dialed.Port()},
	}
	dialedIsKnown := !p.FromHeaders || !s.network.IsPod(c.Server.Addr())
	if dialedIsKnown {
		record.Destination.Owner = r.node
	}
	if p.Service.IsValid() {
		record.ServiceName = r.ServiceName(record.Protocol, p.Service)
	}
	audited, hasAudited := nodefirewall.Audited(s.selected, s.network, p.At)
	if d.Audit {
		record.Verdict, record.Audit = flow.Allowed, r.denial(audited, c)
		return record
	}
	record.Decision = &r.denial(s.filter(p.At), c).Decision
	if !hasAudited || !dialedIsKnown {
		return record
	}
	if would := audited.Decide(c); would.Allowed {
		record.Audit = r.intern(flow.Audit{Verdict: flow.Allowed, Decision: flow.Decision{Tier: nodefirewall.Kind, Policy: would.Object, Reason: would.Reason}})
	}
	return record
}

// denial explains a denial by the kernel. The result has no Reason if f allows c, which can happen just after a change.
func (r *Recorder) denial(f nodefirewall.Filter, c nodefirewall.Connection) *flow.Audit {
	decision := flow.Decision{Tier: nodefirewall.Kind, IsolatedBy: nodefirewall.Names(f.Firewalls)}
	if d := f.Decide(c); !d.Allowed {
		if decision.Reason = d.Reason; d.ManagementDenied {
			decision.Tier = nodefirewall.ManagementTier
		}
	}
	return r.intern(flow.Audit{Verdict: flow.Denied, Decision: decision})
}

func (r *Recorder) intern(verdict flow.Audit) *flow.Audit {
	key := fmt.Sprint(verdict)
	if r.verdicts[key] == nil {
		r.verdicts[key] = &verdict
	}
	return r.verdicts[key]
}
