package preflight

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/internal/problems"
)

// Display names of the CNI plugins that the checks distinguish.
const (
	Flannel       = "flannel"
	calico        = "Calico"
	canal         = "Canal"
	cilium        = "Cilium"
	antrea        = "Antrea"
	kindnet       = "kindnet"
	unknownPlugin = "another CNI plugin"
)

// Daemon is the DaemonSet of another CNI plugin.
type Daemon struct{ Plugin, Namespace, Name string }

// Daemons finds other CNI plugins by the names that their manifests and charts give their DaemonSets.
func Daemons(ctx context.Context, k *cluster.Client) (all []Daemon, err error) {
	plugins := map[string]string{
		"kube-flannel-ds": Flannel, "kube-flannel": Flannel, "flannel": Flannel, "canal": canal, "rke2-canal": canal, "kindnet": kindnet,
		"calico-node": calico, "cilium": cilium, "antrea-agent": antrea, "weave-net": "Weave Net", "kube-router": "kube-router",
		"aws-node": "the AWS VPC CNI", "ovnkube-node": "OVN-Kubernetes",
	}
	err = k.Each(ctx, cluster.DaemonSets, func(u *unstructured.Unstructured) error {
		if plugin, ok := plugins[u.GetName()]; ok {
			all = append(all, Daemon{plugin, u.GetNamespace(), u.GetName()})
		}
		return nil
	})
	return all, err
}

// checkOtherPlugin detects another CNI plugin that provides the pod network, and adds a finding that says how to
// replace it. It returns that plugin, or nil if there is none.
func (c *clusterFacts) checkOtherPlugin(f findings) *Plugin {
	interfaces, unrouted := c.previousInterfaces()
	p := &Plugin{Name: unknownPlugin}
	switch {
	case len(c.pluginDaemonSets) > 0:
		p.Name = c.pluginDaemonSets[0].Plugin
	case slices.ContainsFunc(interfaces, func(name string) bool { return strings.HasPrefix(name, Flannel) }):
		p.Name = Flannel
	case !slices.ContainsFunc(c.nodes, (*node).usesOtherPlugin):
		return nil
	}
	if reason := c.outageReason(p.Name, unrouted); reason != "" {
		f.addError(problems.PreflightOutageRequired, "", fmt.Sprintf("%s provides the pod network, and cannot run beside Kith: %s", p.Name, reason),
			"Replace it during a planned outage, as docs/install/migration.md describes.")
		return p
	}
	p.Interfaces = interfaces
	f.addError(problems.PreflightMigrationRequired, "", p.Name+" provides the pod network", "Run kith migrate to replace it one node at a time.")
	return p
}

func (n *node) usesOtherPlugin() bool {
	if n.facts == nil || n.facts.KithConfig || len(n.pods) == 0 {
		return false
	}
	return len(n.facts.CNIConfigs) > 0 || len(n.facts.Routes) > 0 && n.builtInCNIDistro() != ""
}

// builtInCNIDistro returns the name of the node's Kubernetes distribution if that distribution manages the CNI plugin
// for the whole cluster, and "" otherwise.
func (n *node) builtInCNIDistro() string {
	for suffix, name := range map[string]string{"+k3s": "k3s", "+rke2": "RKE2"} {
		if strings.Contains(n.info.KubeletVersion, suffix) {
			return name
		}
	}
	return ""
}

// previousInterfaces returns the interfaces through which the current CNI plugin routes each node's traffic to the
// other nodes' pod CIDRs. If a node lacks such a route, unrouted says which one.
func (c *clusterFacts) previousInterfaces() (interfaces []string, unrouted string) {
	found := map[string]bool{}
	for _, n := range c.nodes {
		if n.facts == nil {
			continue
		}
		routes := map[netip.Prefix]string{}
		for _, r := range n.facts.Routes {
			routes[r.To] = r.Interface
		}
		for _, other := range c.nodes {
			for _, cidr := range other.Requested {
				if other != n && routes[cidr] != "" {
					found[routes[cidr]] = true
				} else if other != n {
					unrouted = fmt.Sprintf("node %s has no route to pod CIDR %s of node %s", n.Name, cidr, other.Name)
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(found)), unrouted
}

// outageReason explains why replacing the plugin requires an outage. It returns "" if a live migration is possible.
func (c *clusterFacts) outageReason(plugin, unrouted string) string {
	for _, n := range c.nodes {
		switch {
		case n.builtInCNIDistro() != "":
			return n.builtInCNIDistro() + " enables or disables its CNI plugin for the whole cluster at once"
		case n.podsOutsideCIDR > 0:
			return "it uses its own IPAM: pod IPs lie outside their Node's spec.podCIDR, which Kith routes, and may collide with Kith's"
		}
	}
	switch {
	case plugin == calico || plugin == cilium:
		return "with its own IPAM it does not route the Nodes' spec.podCIDR, and its address blocks may overlap them"
	case !slices.Contains([]string{Flannel, canal, kindnet, unknownPlugin}, plugin):
		return "its datapath does not deliver pod traffic by the kernel's routes alone"
	case len(c.nodes) < 2:
		return "a single node has no other node to move its pods to"
	}
	return unrouted
}
