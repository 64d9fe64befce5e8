package matrixcmd

import (
	"bytes"
	"context"
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/matrix"
)

const unknownVerdict = "unknown"

// checkedCell is a cell, with the reason why a denied connection may work anyway, or "".
type checkedCell struct {
	matrix.Cell
	uncertainty string
}

// withSourceListed adds the source to the addresses of a node that has it as a secondary address. The tunnel translates
// such a source in the same way as a listed one.
func withSourceListed(c policy.Cluster, source matrix.Endpoint) policy.Cluster {
	c.Nodes = slices.Clone(c.Nodes)
	for i, n := range c.Nodes {
		if len(source.Addresses) == 1 && slices.Contains(n.SecondaryIPs, source.Addresses[0]) {
			c.Nodes[i].Addresses = slices.Concat(n.Addresses, source.Addresses)
		}
	}
	return c
}

// egressUncertainty returns checkedCell.uncertainty for a denied query that NodeLocal DNSCache would answer. No object
// shows whether a node's secondary address is that of such a cache.
func egressUncertainty(c policy.Cluster, cell matrix.Cell) string {
	f := cell.Flow
	f.Untracked = slices.ContainsFunc(c.Nodes, func(n policy.Node) bool { return slices.Contains(n.SecondaryIPs, f.Destination) })
	if !cell.Allowed && f.IsDNSCacheQuery() && policy.Decide(c, f).Allowed {
		return "the rule for the cluster's DNS also allows NodeLocal DNSCache, which may have this IP"
	}
	return ""
}

// outsideClients finds the ways in which an IP that is no known pod or node can pass a pod's ingress policies.
type outsideClients struct {
	policy.Cluster
	resolver  lookup.Resolver
	frontends []frontend.Port
	isListed  map[string]bool // the namespaces whose Services were added to frontends
}

// ingressUncertainty returns checkedCell.uncertainty for a denied client.
func (o *outsideClients) ingressUncertainty(ctx context.Context, m *matrix.Matrix, cell matrix.Cell) string {
	source := cell.Flow.Source
	isMeshIP := slices.ContainsFunc(o.Nodes, func(n policy.Node) bool { return slices.Contains(n.MeshIPs, source) })
	isKnown := cell.From.Namespace != "" || cell.From.IsAPIServer() || isNodeIP(o.Cluster, source) || isMeshIP
	i := slices.IndexFunc(o.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, cell.Flow.Destination) })
	if cell.Allowed || isKnown || i < 0 {
		return ""
	}
	pod := o.Pods[i]
	others := slices.DeleteFunc(slices.Clone(o.Nodes), func(n policy.Node) bool { return n.Name == pod.Node })
	if pod.Node != "" && len(others) == len(o.Nodes) {
		return "the addresses of its own node " + pod.Node + ", which may always reach it, are not known"
	}
	port := matrix.Port{Protocol: cell.Flow.Protocol, Number: cell.Flow.Port}
	isAdmitted := func(node netip.Addr) bool {
		return m.PairCells(&matrix.Endpoint{Addresses: []netip.Addr{node}}, cell.To, port)[0].Allowed
	}
	sources, admitted := frontend.NodeSourceIPs(others, source), "other nodes are admitted"
	if len(o.Nodes) == 0 {
		sources, admitted = blockSamples(o.Policies, source), "nodes that are not in the input may be admitted"
	}
	if !slices.ContainsFunc(sources, isAdmitted) {
		return ""
	}
	if err := o.listServices(ctx, pod.Namespace); err != nil {
		return admitted + ", and may forward the client for a Service (" + err.Error() + ")"
	}
	for _, f := range o.frontends {
		if f.IsForwarded() && f.Target.Protocol == port.Protocol && f.TargetPortOn(pod) == port.Number {
			return admitted + ", and forward the clients of Service " + f.Name()
		}
	}
	return ""
}

// blockSamples returns an IP of each range that the ipBlocks have in the family of familyOf.
func blockSamples(policies []policy.Policy, familyOf netip.Addr) (ips []netip.Addr) {
	for _, p := range policies {
		for _, peer := range p.AllPeers() {
			if peer.Block != nil {
				ips = append(ips, peer.Block.CIDR.Addr())
				for _, except := range peer.Block.Except {
					ips = append(ips, netipx.PrefixLastIP(except).Next())
				}
			}
		}
	}
	return slices.DeleteFunc(ips, func(ip netip.Addr) bool { return ip.BitLen() != familyOf.BitLen() })
}

// listServices adds the Services of a namespace, which a snapshot of a cluster lacks.
func (o *outsideClients) listServices(ctx context.Context, namespace string) error {
	if o.resolver.Client == nil || o.isListed[namespace] {
		return nil
	}
	list, err := o.resolver.Client.List(ctx, cluster.Services.In(namespace))
	if err != nil {
		return err
	}
	found, err := manifest.Read(manifest.LiveSource(bytes.NewReader(list)))
	o.frontends, o.isListed[namespace] = append(o.frontends, found.Frontends...), err == nil
	return err
}
