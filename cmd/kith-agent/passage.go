package main

import (
	"errors"

	"github.com/kithnet/kith/cmd/kith-agent/internal/inspect"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/passage"
	"github.com/kithnet/kith/policy/ruleset/sim"
)

// flowTracer returns the tracer that predicts this node's handling of a flow, for `kith why` and the self-check.
func (a *agent) passages() passage.Node {
	return passage.Node{
		Network: a.currentNetwork,
		Pods: func() (all []passage.Pod) {
			for _, at := range a.store.List() {
				all = append(all, passage.Pod{Attachment: at, Seen: enforce.Attachment(at)})
			}
			return all
		},
		Look:      look,
		Firewalls: a.firewalls.Problems,
		Full:      a.connections.Full,
		Listening: a.links.Listening,
		Inspect:   a.inspector().InspectWithLimits,
		Log:       a.log,
	}
}

// flowInspector returns the inspector that checks routes and other firewalls for a flow, and sends probes.
func (a *agent) inspector() inspect.Node {
	return inspect.Node{Network: a.currentNetwork, Attachments: a.store.List, CheckLink: a.links.Check, ConntrackFull: a.connections.Full}
}

func (a *agent) currentNetwork() compile.Network {
	nodes := a.known.List()
	n := network(a.node, nodes, a.cfg.NonMasqueradeCIDRs)
	if !a.cfg.Masquerade {
		n.NoMasquerade = everywhere()
	}
	n.Exceptions = a.exceptions(nodes)
	return n
}

// withKernelTable opens the nftables table for the duration of one query.
func look(at func(sim.Table) error) (err error) {
	table, err := nft.OpenReader()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, table.Close()) }()
	return table.Look(func(v *nft.View) error { return at(v) })
}
