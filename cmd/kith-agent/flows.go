package main

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/hear"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/observe"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/selfcheck"
)

// newFlowRecorder creates the flow recorder, and the self-check that re-examines flows whose kernel verdict differs
// from the policies.
func (a *agent) newFlowRecorder() (*observe.Observer, *selfcheck.Checker) {
	checker := selfcheck.New(selfcheck.Options{
		Log: a.log, Node: a.node, Ask: a.enforcer.Ask, Written: a.enforcer.Written, Pass: a.flowTracer().Pass, Compare: a.enforcer.Compare,
	})
	o := observe.Options{
		Log: a.log, Node: a.node, Memory: a.cfg.Flows.MemoryMiB << 20, Able: nft.CanReport, Ask: a.enforcer.Ask, Differs: checker.Take, NameOf: a.fqdnTracker.NameOf,
		// best effort: the peer misses little if the message is lost
		Tell: func(pod netip.Addr, note []byte) { _ = a.announcer.Tell(pod, note) },
		Denied: func(ctx context.Context, take func([]flow.Sight, uint64)) error {
			return hear.Denied(ctx, ruleset.LogGroup, take)
		},
	}
	if a.cfg.Flows.Record == config.RecordAll {
		o.Connections = hear.Connections
	}
	return observe.New(o), checker
}
