package preflight

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/nodetask"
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
	kubeRouter    = "kube-router"
	unknownPlugin = "another CNI plugin"
)

// PluginDaemonSet is the DaemonSet of another CNI plugin.
type PluginDaemonSet struct{ Plugin, Namespace, Name string }

// PluginDaemonSets returns the DaemonSets of other CNI plugins.
func PluginDaemonSets(ctx context.Context, client *cluster.Client) (all []PluginDaemonSet, err error) {
	err = client.Each(ctx, cluster.DaemonSets, func(u *unstructured.Unstructured) error {
		if plugin := pluginOfDaemonSet(u); plugin != "" {
			all = append(all, PluginDaemonSet{plugin, u.GetNamespace(), u.GetName()})
		}
		return nil
	})
	return all, err
}

// pluginOfDaemonSet recognizes a CNI plugin by the names that its manifests and charts give its DaemonSet. It returns
// "" for any other DaemonSet.
func pluginOfDaemonSet(u *unstructured.Unstructured) string {
	plugins := map[string]string{
		"kube-flannel-ds": Flannel, "kube-flannel": Flannel, "flannel": Flannel, "canal": canal, "rke2-canal": canal, "kindnet": kindnet,
		"calico-node": calico, "cilium": cilium, "antrea-agent": antrea, "weave-net": "Weave Net", "kube-router": kubeRouter,
		"aws-node": "the AWS VPC CNI", "ovnkube-node": "OVN-Kubernetes",
	}
	switch name := u.GetName(); {
	// flannel's older manifests have a DaemonSet for each architecture
	case strings.HasPrefix(name, "kube-flannel-ds-"):
		return Flannel
	case name == kubeRouter && disablesKubeRouterCNI(u):
		return ""
	default:
		return plugins[name]
	}
}

// disablesKubeRouterCNI reports whether a kube-router DaemonSet only runs functions other than the pod network, such as
// BGP announcements.
func disablesKubeRouterCNI(daemonSet *unstructured.Unstructured) bool {
	containers, _, _ := unstructured.NestedSlice(daemonSet.Object, "spec", "template", "spec", "containers")
	for _, container := range containers {
		fields, _ := container.(map[string]any)
		for _, key := range []string{"command", "args"} {
			if args, _, _ := unstructured.NestedStringSlice(fields, key); slices.Contains(args, "--enable-cni=false") || slices.Contains(args, "--run-router=false") {
				return true
			}
		}
	}
	return false
}

// checkOtherPlugin detects another CNI plugin that provides the pod network, and adds a finding that says how to
// replace it. It returns that plugin, or nil if there is none.
func (c *clusterFacts) checkOtherPlugin(f findings) *Plugin {
	interfaces, unrouted := c.previousInterfaces()
	p := &Plugin{Name: unknownPlugin}
	hasPods := slices.ContainsFunc(c.nodes, c.usesOtherPlugin)
	switch {
	case len(interfaces) == 0 && !hasPods && c.kithIsInUse():
		for _, d := range c.pluginDaemonSets {
			f.addWarning(problems.PreflightOtherCNIDaemonSet, "", fmt.Sprintf("Kith provides the pod network, but %s is installed too (DaemonSet %s/%s)", d.Plugin, d.Namespace, d.Name),
				"Uninstall it, unless it is configured to leave pod networking and policies to Kith.")
		}
		return nil
	case len(c.pluginDaemonSets) > 0:
		p.Name = c.pluginDaemonSets[0].Plugin
	case slices.ContainsFunc(interfaces, func(name string) bool { return strings.HasPrefix(name, Flannel) }), hasPods && c.usesFlannelWireGuard():
		p.Name = Flannel
	case !hasPods:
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

// kithIsInUse reports whether some node has both an agent and Kith's CNI configuration.
func (c *clusterFacts) kithIsInUse() bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool { return n.hasAgent && n.facts != nil && n.facts.KithConfig })
}

// usesOtherPlugin reports whether another CNI plugin serves the node's pods. k3s keeps the configuration of its own
// plugin in another directory, so there a route into a pod CIDR also counts.
func (c *clusterFacts) usesOtherPlugin(n *node) bool {
	if n.facts == nil || n.facts.KithConfig || len(n.pods) == 0 {
		return false
	}
	return len(n.facts.CNIConfigs) > 0 || n.builtInCNIDistro() != "" && slices.ContainsFunc(n.facts.Routes, c.leadsIntoPodCIDR)
}

func (c *clusterFacts) leadsIntoPodCIDR(r nodetask.Route) bool {
	within := func(cidr netip.Prefix) bool { return r.To.Bits() >= cidr.Bits() && cidr.Contains(r.To.Addr()) }
	return slices.ContainsFunc(c.nodes, func(n *node) bool { return slices.ContainsFunc(n.RequestedPodCIDRs, within) })
}

// usesFlannelWireGuard reports whether a node has a route through a device of flannel's wireguard backend.
func (c *clusterFacts) usesFlannelWireGuard() bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool {
		return n.facts != nil && slices.ContainsFunc(n.facts.Routes, func(r nodetask.Route) bool { return strings.HasPrefix(r.Interface, "flannel-wg") })
	})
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
			for _, cidr := range other.RequestedPodCIDRs {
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
		case plugin == canal && n.facts != nil && n.facts.IPVS:
			return "with kube-proxy in IPVS mode, Felix clears bit 24 of the packet mark, which Kith needs to apply policies to Service traffic"
		case n.podsOutsideCIDR > 0:
			return "it uses its own IPAM: pod IPs lie outside their Node's spec.podCIDR, which Kith routes, and may collide with Kith's"
		}
	}
	switch {
	case plugin == calico || plugin == cilium:
		return "with its own IPAM it does not route the Nodes' spec.podCIDR, and its address blocks may overlap them"
	case !slices.Contains([]string{Flannel, canal, kindnet, unknownPlugin}, plugin):
		return "its datapath does not deliver pod traffic by the kernel's routes alone"
	case c.usesFlannelWireGuard():
		return "its wireguard backend has one route for all pods instead of one per node, and by default uses Kith's UDP port 51820"
	case len(c.nodes) < 2:
		return "a single node has no other node to move its pods to"
	}
	return unrouted
}
