package agent

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/sim"
	"github.com/kithnet/kith/policy/why/hosttrace"
	"github.com/kithnet/kith/policy/why/ruletrace"
)

// flowTracer returns the tracer that predicts this node's handling of a flow. It is used by `kith why`, and by the
// self-check that compares the kernel's verdicts with the policies.
func (a *agent) flowTracer() ruletrace.Node {
	return ruletrace.Node{
		Network: a.currentNetwork,
		Pods: func() (all []ruletrace.Pod) {
			for _, attachment := range a.pods.ipam.List() {
				all = append(all, ruletrace.Pod{Attachment: attachment, CompilerInput: enforce.ConvertAttachment(attachment)})
			}
			return all
		},
		WithTable:         withKernelTable,
		HostFirewallDrops: a.policy.hostFirewalls.Problems,
		ConntrackFull:     a.policy.conntrackLimiter.FullTableMessages,
		IsListening:       a.pods.links.IsListening,
		ListenAddresses:   a.pods.links.ListenAddresses,
		HasAddress:        netwalk.HasAddress,
		Inspect:           a.inspectFlow,
		Log:               a.log,
	}
}

// inspectFlow adds the node's checks of a flow to its trace.
func (a *agent) inspectFlow(ctx context.Context, f agentapi.Flow, p *agentapi.NodeTrace) {
	a.flowInspector().Inspect(ctx, f, p)
	if check, applies := a.nodeFirewall.controller.Check(f); applies {
		p.Checks = slices.Insert(p.Checks, 0, check)
	}
}

// flowInspector returns the inspector that checks routes and other firewalls for a flow, and sends probes.
func (a *agent) flowInspector() hosttrace.Node {
	return hosttrace.Node{
		Network: a.currentNetwork, OwnerOf: a.ownerOfSecondaryAddress, Attachments: a.pods.ipam.List, CheckLink: a.pods.links.Check, ConntrackFull: a.policy.conntrackLimiter.FullTableMessages,
		Gateways: hosttrace.Gateways{UseOf: a.egress.gatewayUse, WithTable: withKernelTable, Mark: overlay.EgressMark},
		Sockets:  &a.policy.probeSockets,
	}
}

// nameResolver returns the resolver that looks up domain names for `kith why`.
func (a *agent) nameResolver() hosttrace.Resolver {
	return hosttrace.Resolver{Node: a.flowInspector(), Etc: os.DirFS("/etc"), Trusts: a.policy.fqdnTracker.Trusts}
}

func (a *agent) currentNetwork() compile.Network {
	nodes := a.mesh.validatedNodes.List()
	n := compilerNetwork(a.node, nodes, a.noMasquerade())
	n.Exceptions, n.PodRanges = a.mesh.antiSpoofingExceptions(nodes), a.guardedPodAddresses(nodes).Ranges
	return n
}

func (a *agent) ownerOfSecondaryAddress(addr netip.Addr) string {
	for _, n := range a.mesh.validatedNodes.List() {
		if slices.Contains(n.SecondaryIPs, addr) {
			return n.Name
		}
	}
	return ""
}

// withKernelTable opens the nftables table for the duration of one query.
func withKernelTable(query func(sim.Table) error) (err error) {
	table, err := nft.OpenReader()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, table.Close()) }()
	return table.WithView(func(v *nft.View) error { return query(v) })
}
