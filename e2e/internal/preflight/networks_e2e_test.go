//go:build e2e

package preflight

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// preflightTimeout is long enough for a busy machine, and ends a preflight that waits for logs or for a dead node.
const preflightTimeout = "--timeout=100s"

// ciliumInstallation has the objects by which the preflight recognizes Cilium and its features, but runs no pod.
const ciliumInstallation = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumloadbalancerippools.cilium.io}
spec:
  group: cilium.io
  scope: Cluster
  names: {kind: CiliumLoadBalancerIPPool, plural: ciliumloadbalancerippools}
  versions: [{name: v2alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
---
apiVersion: cilium.io/v2alpha1
kind: CiliumLoadBalancerIPPool
metadata: {name: home-pool}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-config, namespace: kube-system}
data: {kube-proxy-replacement: "true", enable-l2-announcements: "true"}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cilium, namespace: kube-system}
spec:
  selector: {matchLabels: {app: cilium}}
  template:
    metadata: {labels: {app: cilium}}
    spec: {nodeSelector: {none: none}, containers: [{name: c, image: none}]}
`

// TestPreflightNeedsNoAccessToKubelets runs the preflight and the installation in a cluster whose API server cannot
// connect to any kubelet, as on k0s before there is a pod network.
func TestPreflightNeedsNoAccessToKubelets(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "preflt", Nodes: 2})
	l.Step("unusual nodes pass", checkUnusualNodesPass)
	l.Step("private root mount", checkPrivateRootMount)
	l.Step("features of Cilium", checkCiliumFeatures)
	l.Step("thousands of routes", checkThousandsOfRoutes)
	l.Step("dead node", checkDeadNodeInPreflight)
	l.Step("no logs and no exec", func(c *fixture.Cluster) {
		for i := range c.Members {
			c.WithInputRule(i, "kubelet", "tcp dport 10250 reject with tcp reset")
		}
		if out, err := c.Kubectl(c.T.Context(), "get", "--raw", "/api/v1/nodes/"+c.NodeName(1)+"/proxy/healthz"); err == nil {
			c.T.Fatalf("the API server still reaches the kubelet: %s", out)
		}
		c.Step("blocked port", func(c *fixture.Cluster) {
			c.WithInputRule(1, "site", "udp dport 51821 drop")
			c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "PortBlocked", Node: c.NodeName(0), Detail: "UDP port 51821 of node " + c.NodeName(1)}}, preflightTimeout)
		})
		fixture.CheckContains(c.T, c.RunKith(0, "install", "--image", c.Image), "0 errors, 0 warnings")
	})
	l.Step("changed ports", checkChangedPorts)
}

// checkUnusualNodesPass uses nodes that Kith supports: with a secondary address as their underlay address, the MTU of
// a VPN, and a CNI directory that is reached through a symbolic link.
func checkUnusualNodesPass(c *fixture.Cluster) {
	for i := range c.Members {
		c.WithNodeChange(i,
			fmt.Sprintf("ip link set eth0 mtu 1280; ip address add 198.18.0.%d/24 dev eth0; ip address add 198.18.0.%d/24 dev eth0; ln -s /opt/cni /tmp/current", 1+i, 129+i),
			"ip link set eth0 mtu 1500; ip address flush dev eth0 to 198.18.0.0/24; rm /tmp/current")
	}
	config := fixture.WriteTempFile(c.T, "underlay: {cidrs: [198.18.0.128/25]}\ncni: {binDir: /tmp/current/bin}")
	fixture.CheckContains(c.T, c.RunKith(0, "preflight", "--image", c.Image, "--config", config, preflightTimeout), "warning MTU", "0 errors, 1 warning.")
}

func checkPrivateRootMount(c *fixture.Cluster) {
	c.WithNodeChange(1, "mount --make-private /", "mount --make-shared /")
	c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "MountPropagation", Node: c.NodeName(1), Detail: "private"}}, preflightTimeout)
}

func checkCiliumFeatures(c *fixture.Cluster) {
	c.MustApply(ciliumInstallation)
	defer c.MustKubectl("-n", "kube-system", "delete", "daemonset/cilium")
	c.CheckPreflight(1, []fixture.ExpectedProblem{
		{Code: "FeaturesWillBeLost", Detail: "kube-proxy replacement"}, {Code: "FeaturesWillBeLost", Detail: "home-pool"}, {Code: "FeaturesWillBeLost", Detail: "L2 announcements"},
	})
}

// checkThousandsOfRoutes checks that no route is lost if a node's routes need several termination messages.
func checkThousandsOfRoutes(c *fixture.Cluster) {
	const routes = 3000
	c.MustApply("{apiVersion: v1, kind: Node, metadata: {name: wide}, spec: {podCIDR: 172.24.0.0/13}}")
	defer c.MustKubectl("delete", "node", "wide")
	c.WithNodeChange(1,
		fmt.Sprintf(`awk 'BEGIN { for (i = 0; i < %d; i++) printf "route add blackhole 172.%%d.%%d.%%d proto 99\n", 24 + i / 512, i / 2 %% 256, i %% 2 * 128 + rand() * 128 }' | ip -batch -`, routes),
		"ip route flush proto 99")
	if got := strings.Count(c.RunKith(1, "preflight", "--image", c.Image, preflightTimeout), "error RouteConflict"); got != routes {
		c.T.Errorf("got %d conflicting routes, want %d", got, routes)
	}
}

// checkDeadNodeInPreflight stops a kubelet, and runs the preflight both before and after Kubernetes has noticed.
func checkDeadNodeInPreflight(c *fixture.Cluster) {
	dead := c.NodeName(1)
	c.WithNodeChange(0, "echo {} >/etc/cni/net.d/99-other.conf", "rm /etc/cni/net.d/99-other.conf")
	c.Must(c.Signal(dead, "kubelet", unix.SIGSTOP))
	defer func() {
		c.Must(c.Signal(dead, "kubelet", unix.SIGCONT))
		c.KubectlWithTimeout("wait", "node/"+dead, "--for=condition=Ready=False")
	}()
	fixture.CheckContains(c.T, c.RunKith(1, "preflight", "--image", c.Image, preflightTimeout), "error NodeUnreachable", "Waiting for "+dead, "99-other.conf")
	c.KubectlWithTimeout("wait", "node/"+dead, "--for=condition=Ready=Unknown")
	start := time.Now()
	c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "NodeUnreachable", Node: dead, Detail: "stopped posting"}, {Code: "OtherCNIConfig", Node: c.NodeName(0), Detail: "99-other.conf"}})
	if elapsed := time.Since(start); elapsed > time.Minute {
		c.T.Errorf("the preflight took %s, want it not to wait for the dead node", elapsed)
	}
	if left := c.MustKubectl("get", "pods", "-A", "-l", "kith.network/node-task", "-o", "name"); left != "" {
		c.T.Errorf("the preflight left pods: %s", left)
	}
}

// checkChangedPorts checks new ports while the agents use the old ones.
func checkChangedPorts(c *fixture.Cluster) {
	c.RunKith(0, "install", "--image", c.Image, "--skip-preflight")
	c.CheckPreflight(0, nil)
	c.CheckPreflight(0, nil, "--config", fixture.WriteTempFile(c.T, "wireguard: {port: 51821}\ngossip: {port: 7960}"))

	c.WithInputRule(1, "site", "udp dport 52000-52001 drop")
	config := fixture.WriteTempFile(c.T, "wireguard: {port: 52000}\nhealth: {port: 10249}")
	c.CheckPreflight(1, []fixture.ExpectedProblem{
		{Code: "PortBlocked", Node: c.NodeName(0), Detail: "UDP port 52000 of node " + c.NodeName(1)},
		{Code: "PortBlocked", Node: c.NodeName(0), Detail: "UDP port 52001 of node " + c.NodeName(1)},
		{Code: "PortInUse", Node: c.NodeName(0), Detail: "TCP port 10249"},
	}, "--config", config)

	// After an interrupted change, the ConfigMap has ports that the agents do not use yet.
	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "{wireguard: {port: 52000}, gossip: {port: 7960}}"}}`)
	c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "PortBlocked", Node: c.NodeName(0), Detail: "UDP port 52000 of node " + c.NodeName(1)}})
	c.CheckPreflight(0, []fixture.ExpectedProblem{{Code: "PortInUse", Node: c.NodeName(0), Detail: "an earlier configuration"}}, "--config", fixture.WriteTempFile(c.T, "logLevel: info"))
}

// TestInstallPassesPreflightBehindNAT installs Kith on a hub and two sites behind NAT, whose kubelets the API server
// can reach only through Kith.
func TestInstallPassesPreflightBehindNAT(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "preflt", Nodes: 3, Topology: cluster.Sites})
	l.Step("blocked hub", func(c *fixture.Cluster) {
		c.WithInputRule(0, "site", "udp dport 51820 drop")
		c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "PortBlocked", Node: c.NodeName(2), Detail: "UDP port 51820 of hub " + c.NodeName(0)}}, preflightTimeout)
	})
	fixture.CheckContains(t, l.RunKith(0, "install", "--image", l.Image), "3 nodes: 0 errors, 0 warnings")
	l.CheckPreflight(0, nil)
	// Traffic between sites now uses the tunnel, where a probe says nothing about the firewalls in between.
	l.CheckPreflight(0, []fixture.ExpectedProblem{{Code: "PortsUnchecked", Node: l.NodeName(1), Detail: "tunnel"}}, "--config", fixture.WriteTempFile(t, "wireguard: {port: 52000}"))
}
