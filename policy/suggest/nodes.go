package suggest

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// apiServerPort is the usual port of the Kubernetes API server on a node, as with kubeadm.
const apiServerPort = 6443

// mayComeFromAnyNode reports whether the client of t is recorded as the API server, but may be another process on the
// API server's node, such as an ingress controller with hostNetwork. Only the name of a webhook shows that it is not.
func (t *trafficGroup) mayComeFromAnyNode() bool {
	if !t.from.apiServer || t.to.workload == nil {
		return false
	}
	return !t.viaWebhookService && !strings.Contains(t.to.shortName()+" "+portName(t.to.workload, protocolOf(t.protocol), t.port), "webhook")
}

// nodeRule returns one rule for the nodes that need the same ports. The rule is for all nodes, because a pod with
// hostNetwork can move, and kube-proxy forwards the clients of a Service from any node.
func (r *Result) nodeRule(s *workload, d policy.Direction, peerGroup []*peerPorts) rule {
	rule := rule{Rule: policy.Rule{Ports: peerGroup[0].ports}}
	var recorded []netip.Prefix
	var families []netip.Addr
	for _, n := range peerGroup {
		switch {
		case n.apiServer:
			rule.Peers = []policy.Peer{{APIServer: true}}
		case n.address.IsUnspecified():
			families = append(families, n.address)
		default:
			recorded, families = append(recorded, n.prefix()), append(families, n.address)
		}
	}
	cidrs := r.snapshot.nodeCIDRs
	relation := [...]string{policy.Ingress: "has clients", policy.Egress: "uses servers"}[d]
	switch {
	case r.snapshot.isForOneConnection:
		if len(recorded) > 0 {
			r.addUndecided("the rule for %s has only the node IP %s, and matches all that uses that IP, such as clients that the node forwards; "+
				"add the other nodes if the peer can move", s, recorded[0].Addr())
		}
	case d == policy.Egress && len(rule.Ports) == 1 && rule.Ports[0].First == apiServerPort:
		rule.Name, cidrs = "the Kubernetes API, on nodes", nil
	case len(cidrs) > 0:
		rule.Name = "all nodes"
		if missing := r.snapshot.nodesOutsideCIDRs(families); len(missing) > 0 {
			rule.Name, cidrs = "the given networks, and the other nodes that are known today", slices.Concat(cidrs, missing)
			r.addUndecided("%s %s on nodes at %s, and --node-cidr lacks the node IP %s; add its network, so that new nodes are covered",
				s, relation, portList(rule.Ports), missing[0].Addr())
		}
	case len(families) == 0:
		rule.Name = "the Kubernetes API server, or another client on its node"
		r.addUndecided("%s has a client on the API server's node at %s, which may be the API server or a pod with hostNetwork; "+
			"the rule allows no other node, unless you name the nodes' networks with --node-cidr", s, portList(rule.Ports))
	case len(r.snapshot.Nodes) == 0:
		rule.Name = "only the recorded nodes, because the Nodes were not read"
		r.addUndecided("%s %s on nodes at %s, and the Nodes were not read; the rule denies all other nodes, and with them "+
			"a node port's clients there, unless you name the nodes' networks with --node-cidr", s, relation, portList(rule.Ports))
	default:
		rule.Name, cidrs = "the nodes that are known today", append(r.snapshot.nodeAddresses(), r.snapshot.nodesOutsideCIDRs(families)...)
		r.addUndecided("%s %s on nodes at %s, such as pods with hostNetwork; the rule lists only the nodes that are known today, "+
			"unless you name the nodes' networks with --node-cidr", s, relation, portList(rule.Ports))
	}
	for _, cidr := range outermost(slices.Concat(cidrs, recorded)) {
		rule.Peers = append(rule.Peers, policy.Peer{Block: r.snapshot.blockOutsidePods(cidr)})
	}
	if len(cidrs) > 0 {
		rule.Name, rule.isWidened = rule.Name+", because pods move between nodes", true
	}
	return rule
}

// anyNode returns an endpoint that represents every node in the IP family of familyOf.
func anyNode(familyOf netip.Addr) endpoint {
	return endpoint{node: "*", address: netip.PrefixFrom(familyOf, 0).Masked().Addr()}
}

// nodesOutsideCIDRs returns the nodes' IPs that Request.NodeCIDRs lacks, in the families of the given IPs.
func (cs *clusterSnapshot) nodesOutsideCIDRs(families []netip.Addr) (all []netip.Prefix) {
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if !slices.ContainsFunc(families, netip.PrefixFrom(family, 0).Contains) {
			continue
		}
		for _, a := range frontend.NodeSourceIPs(cs.Nodes, family) {
			if !supernet.AnyContains(cs.nodeCIDRs, a) {
				all = append(all, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
	return all
}

// hasSeveralNodes reports whether the cluster is known to have more than one node. Without the Nodes, it counts the
// nodes that the pods and the records name.
func hasSeveralNodes(req Request) bool {
	if len(req.Cluster.Nodes) > 0 {
		return len(req.Cluster.Nodes) > 1
	}
	names := map[string]bool{}
	for _, p := range req.Cluster.Pods {
		names[p.Node] = true
	}
	for _, r := range req.Records {
		// An implied record has a node's IP in place of its name.
		if names[r.Node] = true; r.Source.Owner != nil && r.Source.Node != r.Source.Address.String() {
			names[r.Source.Node] = true
		}
	}
	delete(names, "")
	return len(names) > 1
}

// nodeAddresses returns the IPs of the known nodes.
func (cs *clusterSnapshot) nodeAddresses() (all []netip.Prefix) {
	for _, n := range cs.Nodes {
		for _, a := range n.Addresses {
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return all
}

// outermost sorts cidrs in place, and returns those that no other one contains.
func outermost(cidrs []netip.Prefix) (out []netip.Prefix) {
	slices.SortFunc(cidrs, netip.Prefix.Compare)
	for _, cidr := range cidrs {
		if len(out) == 0 || !out[len(out)-1].Overlaps(cidr) {
			out = append(out, cidr)
		}
	}
	return out
}

// portList formats a rule's ports, such as "80/TCP, metrics/TCP".
func portList(ports []policy.Port) string {
	var texts []string
	for _, p := range ports {
		p.Name = cmp.Or(p.Name, fmt.Sprint(p.First))
		texts = append(texts, p.Name+"/"+p.Protocol.String())
	}
	return joinNames(texts)
}

// withPodsOnOtherNode returns the nodes without their pod CIDRs, and one further node with all of those. No connection
// then comes from a pod's own node, which policies would always allow.
func withPodsOnOtherNode(nodes []policy.Node) (out []policy.Node) {
	elsewhere := policy.Node{Name: "(another node)"}
	for _, n := range nodes {
		elsewhere.PodCIDRs, n.PodCIDRs = append(elsewhere.PodCIDRs, n.PodCIDRs...), nil
		out = append(out, n)
	}
	return append(out, elsewhere)
}
