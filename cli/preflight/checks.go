package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
)

// recommendedMTU is the smallest MTU of the node network that leaves pods the 1280 bytes that IPv6 requires.
const recommendedMTU = 1360

func (c *clusterFacts) evaluate() Report {
	f := findings{}
	if isVersionBelow(c.version, "1.30") {
		f.addError(problems.PreflightKubernetesVersion, "", "the API server runs Kubernetes "+c.version, "Upgrade to Kubernetes 1.30 or later.")
	}
	if len(c.nodes) == 0 {
		f.addError(problems.PreflightNodeUnchecked, "", "the cluster has no Nodes", "Join a node first.")
	}
	if len(c.nodes) > 0 && !slices.ContainsFunc(c.nodes, func(n *node) bool { return !n.isUnreachable() }) {
		// kith install continues without unreachable nodes, but must not do so without any check.
		f.addError(problems.PreflightNodeUnchecked, "", "no node is reachable", "Start the kubelets.")
	}
	c.checkPodCIDRs(f)
	c.checkPodCIDRFamilies(f)
	c.checkRelayRange(f)
	previous := c.checkOtherPlugin(f)
	c.checkPolicies(f, previous)
	c.checkPolicyEngines(f)
	c.checkLostFeatures(f)
	c.checkSize(f)
	c.checkImage(f)
	podRanges := c.mergedPodCIDRs()
	for _, n := range c.nodes {
		checkInspected(f, n)
		if n.facts == nil {
			continue
		}
		c.checkKernel(f, n)
		c.checkRuntime(f, n)
		c.checkNetwork(f, n)
		if c.cfg.EncryptNodes || slices.ContainsFunc(c.nodes, func(other *node) bool { return !n.isInSiteOf(other) }) {
			c.checkTailscale(f, n)
			checkReversePath(f, n)
		}
		checkPodsToNodes(f, n)
		c.checkPorts(f, n)
		if previous == nil {
			c.checkLeftovers(f, n)
		}
		c.checkLocalNetworks(f, n, podRanges)
		c.checkRemoteHosts(f, n)
	}
	r := Report{Nodes: len(c.nodes), Previous: previous, Problems: f.sorted()}
	r.Passed = r.errorCount() == 0
	return r
}

func (c *clusterFacts) checkSize(f findings) {
	if len(c.nodes) > problems.MaxNodesWithoutDirectDigests && c.cfg.Policy.AnnotatedDigests {
		f.addWarning(problems.PreflightLargeCluster, "", fmt.Sprintf("each ClusterNetworkPolicy change would update all %d Nodes", len(c.nodes)),
			"Remove policy.directDigests from the configuration.")
	}
}

// checkImage reports all nodes that lack the image as one problem. It quotes only the first node's error, because the
// errors differ in details such as the source port of a DNS query.
func (c *clusterFacts) checkImage(f findings) {
	var detail string
	for _, n := range c.nodes {
		if errors.Is(n.inspectErr, cluster.ErrImageMissing) {
			detail = cmp.Or(detail, fmt.Sprintf("%s (reported by %s)", joinErrorLines(n.inspectErr), n.Name))
			f.addError(problems.PreflightNodeUnchecked, n.Name, detail, cluster.MissingImageRemedy)
		}
	}
}

// checkInspected checks what the Node's status shows, and reports why the node's own checks could not run.
func checkInspected(f findings, n *node) {
	const startOrDelete = "Start the node, its kubelet and its container runtime, or delete the Node."
	switch {
	case n.info.OperatingSystem == "":
		f.addError(problems.PreflightNodeUnreachable, n.Name, "no kubelet has reported for this Node", startOrDelete)
		return
	case !n.hasSupportedPlatform():
		f.addWarning(problems.PreflightNodeUnsupported, n.Name, fmt.Sprintf("Kith does not run on %s/%s", n.info.OperatingSystem, n.info.Architecture),
			"Pods on these nodes cannot reach pods that use Kith. Use Linux on amd64 or arm64.")
		return
	case n.isUnreachable():
		f.addError(problems.PreflightNodeUnreachable, n.Name, n.inspectErr.Error(), startOrDelete)
	case errors.Is(n.inspectErr, nodepod.ErrPrivateMounts):
		f.addError(problems.PreflightMountPropagation, n.Name, "the root mount is private, so the runtime refuses Kith's pods",
			`Run "mount --make-rshared /" now, and at every boot before the container runtime starts.`)
	case errors.Is(n.inspectErr, cluster.ErrImageMissing): // checkImage reports it
	case n.inspectErr != nil:
		f.addError(problems.PreflightNodeUnchecked, n.Name, "the node's checks could not run: "+joinErrorLines(n.inspectErr),
			"Check that the node can pull and run the image (--image, --image-pull-secret). kith install --skip-preflight installs without the checks.")
	}
	checkVersions(f, n)
}

func joinErrorLines(err error) string { return strings.ReplaceAll(err.Error(), "\n", ": ") }

// isVersionBelow reports whether the version in text is lower than minimum. It returns false if text cannot be parsed.
func isVersionBelow(text, minimum string) bool {
	v, err := version.ParseGeneric(text)
	return err == nil && v.LessThan(version.MustParseGeneric(minimum))
}

// checkPodCIDRs validates the Nodes' pod CIDRs with the same code as the agents.
func (c *clusterFacts) checkPodCIDRs(f findings) {
	bounds := overlay.PodCIDRBounds{PodRanges: c.cfg.PodCIDRs, ServiceCIDRs: c.addresses.ServiceCIDRs}
	if len(bounds.PodRanges) == 0 {
		bounds.PodRanges = c.addresses.PodRanges
	}
	for _, server := range c.addresses.APIServers {
		bounds.ReservedRanges = append(bounds.ReservedRanges, overlay.Reserve(server, "the API server"))
	}
	var nodes []overlay.Node
	isPodOrServiceIP := func(ip netip.Addr) bool {
		return c.podCIDROwner(ip) != nil || supernet.AnyContains(bounds.ServiceCIDRs, ip)
	}
	addresses := map[string][]netip.Addr{}
	for _, n := range c.nodes {
		nodes = append(nodes, n.Node)
		addresses[n.Name] = slices.Concat(n.InternalIPs, n.ExternalIPs)
		if len(n.RequestedPodCIDRs) == 0 && n.hasSupportedPlatform() {
			f.addError(problems.PreflightPodCIDRMissing, n.Name, "the Node has no spec.podCIDR",
				"Run kube-controller-manager with --allocate-node-cidrs=true and a --cluster-cidr that has room for all nodes. "+
					"If you cannot change its flags, deploy github.com/kubernetes-sigs/node-ipam-controller.")
		}
	}
	for _, p := range overlay.Grant(bounds, nodes, nil).Problems {
		if p.Kind == overlay.AddressRefused && !slices.ContainsFunc(addresses[p.Node], isPodOrServiceIP) {
			f.addError(agentapi.CodeNodeAddressRefused, p.Node, p.Detail,
				"Give each kubelet its own IP with --node-ip; in VirtualBox, that of the host-only adapter. If a machine is gone, delete its Node.")
		} else if p.Kind != overlay.NoPodCIDR {
			f.addError(problems.PreflightPodCIDRRejected, p.Node, p.Detail,
				"Pod CIDRs must lie within the configuration's podCIDRs, and must not overlap each other, Services or node addresses.")
		}
	}
}

func (c *clusterFacts) checkPodCIDRFamilies(f findings) {
	podCIDRs := map[string][]netip.Prefix{}
	for _, n := range c.nodes {
		if n.hasSupportedPlatform() {
			podCIDRs[n.Name] = n.RequestedPodCIDRs
		}
	}
	maps.Copy(f, problems.MissingPodCIDRFamilies(podCIDRs))
}

func checkVersions(f findings, n *node) {
	if isVersionBelow(n.info.KernelVersion, "5.10") {
		f.addError(problems.PreflightKernelVersion, n.Name, "the kernel is Linux "+n.info.KernelVersion, "Upgrade to Linux 5.10 or later.")
	}
	name, current, _ := strings.Cut(n.info.ContainerRuntimeVersion, "://")
	if minimum, known := map[string]string{"containerd": "1.6", "cri-o": "1.24"}[name]; known && isVersionBelow(current, minimum) {
		f.addError(problems.PreflightRuntimeVersion, n.Name, fmt.Sprintf("%s %s does not support CNI 1.0.0", name, current), fmt.Sprintf("Upgrade to %s %s or later.", name, minimum))
	}
}

func (c *clusterFacts) checkKernel(f findings, n *node) {
	facts := n.facts
	if facts.NftablesError != "" {
		f.addError(problems.PreflightKernelFeatureMissing, n.Name, facts.NftablesError, "Provide the kernel options in docs/install/requirements.md.")
	}
	for _, detail := range facts.OptionalErrors {
		f.addWarning(problems.PreflightKernelFeatureMissing, n.Name, detail, "Load the module, or run Kith without the feature.")
	}
	switch implementation := c.cfg.WireGuard.Implementation; {
	case implementation == config.ImplementationKernel && !facts.KernelWireGuard:
		f.addError(problems.PreflightKernelFeatureMissing, n.Name, cmp.Or(facts.WireGuardError, "the kernel has no WireGuard support (CONFIG_WIREGUARD)"),
			"Load the module wireguard, or set wireguard.implementation to auto.")
	case facts.TUNError != "" && (implementation == config.ImplementationUserspace || !facts.KernelWireGuard):
		f.addError(problems.PreflightKernelFeatureMissing, n.Name, "wireguard-go is needed, but cannot run: "+facts.TUNError,
			"Use kernel WireGuard, load the module tun, or install with Helm and userspaceWireGuard.privileged=true.")
	}
	if !facts.IPv6 && slices.ContainsFunc(n.RequestedPodCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		f.addError(problems.PreflightKernelFeatureMissing, n.Name, "the Node has an IPv6 pod CIDR, but IPv6 is disabled", "Enable IPv6, including the sysctl net.ipv6.conf.all.disable_ipv6=0.")
	}
}

func (c *clusterFacts) checkRuntime(f findings, n *node) {
	r, dirs := n.facts.Runtime, c.cfg.CNI
	if r.Error != "" {
		f.addWarning(problems.PreflightCNIDirectory, n.Name, "the runtime's CNI directories are unknown: "+r.Error,
			fmt.Sprintf("Check that the runtime uses %s and %s, or set cni.binDir and cni.confDir.", dirs.BinDir, dirs.ConfDir))
	}
	if len(r.BinDirs) > 0 && !slices.Contains(r.BinDirs, dirs.BinDir) {
		f.addError(problems.PreflightCNIDirectory, n.Name, fmt.Sprintf("the runtime loads CNI plugins from %s, not %s (%s)", strings.Join(r.BinDirs, ", "), dirs.BinDir, r.File),
			fmt.Sprintf("Set cni.binDir to %s in Kith's configuration.", withoutSnapRevision(r.BinDirs[0])))
	}
	if r.ConfDir != "" && r.ConfDir != dirs.ConfDir {
		f.addError(problems.PreflightCNIDirectory, n.Name, fmt.Sprintf("the runtime reads CNI configuration from %s, not %s (%s)", r.ConfDir, dirs.ConfDir, r.File),
			fmt.Sprintf("Set cni.confDir to %s in Kith's configuration.", withoutSnapRevision(r.ConfDir)))
	}
	for _, name := range n.facts.ShadowingConfigs {
		f.addError(problems.PreflightOtherCNIConfig, n.Name, fmt.Sprintf("the runtime would use %s/%s instead of Kith's configuration", dirs.ConfDir, name),
			"Remove the file, and the software that writes it.")
	}
}

var snapRevisionPattern = regexp.MustCompile(`^(/var/snap/[^/]+)/x?[0-9]+/`)

// withoutSnapRevision replaces the revision in a snap's directory by the link that also outlasts "snap refresh".
func withoutSnapRevision(dir string) string {
	return snapRevisionPattern.ReplaceAllString(dir, "$1/current/")
}

func (c *clusterFacts) checkNetwork(f findings, n *node) {
	if !n.facts.KubeProxy {
		f.addError(problems.PreflightKubeProxyMissing, n.Name, "kube-proxy is not running", "Kith does not implement Services. Deploy kube-proxy, in any mode.")
	}
	switch {
	case n.facts.UnderlayError != "":
		f.addError(problems.PreflightUnderlayAddress, n.Name, n.facts.UnderlayError, "Select the node network with the keys under underlay.")
	case n.facts.MTU < c.cfg.Underlay.MTU:
		f.addError(problems.PreflightMTU, n.Name, fmt.Sprintf("underlay.mtu is %d, but the interface's MTU is %d", c.cfg.Underlay.MTU, n.facts.MTU), "Lower underlay.mtu.")
	case n.facts.MTU < recommendedMTU:
		f.addWarning(problems.PreflightMTU, n.Name, fmt.Sprintf("the node network's MTU is %d, so pods may get less than the 1280 bytes that IPv6 requires", n.facts.MTU),
			fmt.Sprintf("IPv4, and TCP over IPv6, need no change. For large UDP packets over IPv6, raise it to at least %d.", recommendedMTU))
	}
}

// checkLocalNetworks warns of each subnet of the node that overlaps the pod range. A subnet within one pod CIDR belongs
// to the previous plugin, or checkLeftovers reports it.
func (c *clusterFacts) checkLocalNetworks(f findings, n *node, podRanges []netip.Prefix) {
	for _, r := range n.facts.Routes {
		hasOtherHosts := r.Connected && !r.To.IsSingleIP()
		if hasOtherHosts && slices.ContainsFunc(podRanges, r.To.Overlaps) && !c.leadsIntoPodCIDR(r) {
			p := problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeLocalNetworkOverlap})
			detail := fmt.Sprintf("the network %s of %s overlaps the pod range, so Kith would cut off its hosts in that range", r.To, r.Interface)
			f.addWarning(p.Code, n.Name, detail, p.Remedy)
		}
	}
}

// checkReversePath refuses to tunnel a node's IPs if its firewall would then drop traffic from other nodes. That
// traffic may include SSH and the API server's, without which the change cannot be undone.
func checkReversePath(f findings, n *node) {
	for _, ip := range slices.Concat(n.InternalIPs, n.ExternalIPs, []netip.Addr{n.facts.Underlay}) {
		rule := n.facts.ReversePathConflict4
		if ip.Is6() {
			rule = n.facts.ReversePathConflict6
		}
		if rule != "" {
			p := problems.ReversePathConflict(rule)
			f.addError(p.Code, n.Name, p.Detail+", so encryptNodes or sites would cut traffic between nodes", p.Remedy)
			return
		}
	}
}

// checkTailscale warns if node encryption would carry traffic to a node's Tailscale IP. Tailscale's firewall drops
// packets from 100.64.0.0/10 that arrive on any interface but its own.
func (c *clusterFacts) checkTailscale(f findings, n *node) {
	for _, ip := range n.facts.TailscaleIPs {
		if c.inNodeTrafficCIDRs(ip) && slices.Contains(slices.Concat(n.InternalIPs, n.ExternalIPs), ip) {
			f.addWarning(problems.PreflightTailscaleConflict, n.Name, "encryptNodes or sites would tunnel the Node's Tailscale IP, and Tailscale would drop that traffic",
				"Set nodeTraffic.cidrs to the other node networks, or use neither encryptNodes nor sites. See docs/install/requirements.md.")
		}
	}
}

// checkLeftovers reports routes, CNI configuration and pods left behind by an earlier pod network. It is called only if
// no other plugin currently provides the pod network.
func (c *clusterFacts) checkLeftovers(f findings, n *node) {
	for _, route := range n.facts.Routes {
		for _, other := range c.nodes {
			for _, cidr := range other.RequestedPodCIDRs {
				if route.To.Bits() >= cidr.Bits() && cidr.Contains(route.To.Addr()) {
					f.addError(problems.PreflightRouteConflict, n.Name, fmt.Sprintf("the route to %s (%s) overrides pod CIDR %s of node %s", route.To, cmp.Or(route.Interface, "no interface"), cidr, other.Name),
						"Remove the route, or use another pod range.")
				}
			}
		}
	}
	if n.facts.KithConfig {
		return
	}
	for _, name := range n.facts.CNIConfigs {
		if !slices.Contains(n.facts.ShadowingConfigs, name) {
			f.addWarning(problems.PreflightOtherCNIConfig, n.Name, fmt.Sprintf("%s/%s configures another CNI plugin", c.cfg.CNI.ConfDir, name),
				"Remove the file. Pods that start before Kith is ready would use it, without policies.")
		}
	}
	if len(n.pods) > 0 {
		f.addWarning(problems.PreflightPodsNotAttached, n.Name, "these pods have an IP from an earlier pod network: "+output.Abbreviate(n.pods), "Delete them, so that they are recreated with Kith. kith install reports a failure while they exist.")
	}
}

func (c *clusterFacts) checkPolicies(f findings, previous *Plugin) {
	for _, r := range ignoredPolicyResources() {
		if names := c.policies[r.String()]; len(names) > 0 {
			remedy := "Convert them with kith policy convert, and apply the result."
			if r.Group == "crd.antrea.io" {
				remedy = "Rewrite them as NetworkPolicies or ClusterNetworkPolicies."
			}
			f.addWarning(problems.PreflightPoliciesWillBeIgnored, "", fmt.Sprintf("Kith does not enforce %s: %s", r, output.Abbreviate(names)), remedy)
		}
	}
	if slices.ContainsFunc(c.nodes, func(n *node) bool { return n.hasAgent }) {
		return
	}
	resources := []cluster.Resource{cluster.ClusterNetworkPolicies("")}
	if previous == nil || !slices.Contains([]string{calico, cilium, canal, antrea}, previous.Name) {
		resources = append(resources, cluster.NetworkPolicies)
	}
	for _, r := range resources {
		if names := c.policies[r.String()]; len(names) > 0 {
			f.addWarning(problems.PreflightPoliciesWillBeEnforced, "", fmt.Sprintf("Kith will enforce %s that may have had no effect so far: %s", r, output.Abbreviate(names)),
				"Review their effect with kith policy matrix -A, or annotate them with kith.network/mode=audit.")
		}
	}
}
