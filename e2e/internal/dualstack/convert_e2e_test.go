//go:build e2e

package dualstack

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	controlPlane, worker = 0, 1
	// The Service web is older than the conversion. The Service early gets IPv6 before all nodes have it.
	webNodePort, earlyNodePort = 30080, 30081
	kubeletPort                = 10250
)

// webManifest uses a DaemonSet, because its pods outlive a drain and so start the conversion with one IP.
const webManifest = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web, namespace: default}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: web, image: "` + artifacts.BusyboxImage + `", command: [httpd, -f, -p, "8080", -h, /etc]}]
`

func serviceManifest(name string, nodePort int, familyPolicy string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Service
metadata: {name: %s, namespace: default}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: %d}], ipFamilyPolicy: %s}
`, name, nodePort, familyPolicy)
}

func TestGuideConvertsClusterToDualStack(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "convert", Nodes: 2, Stack: cluster.IPv4})
	config := fixture.WriteTempFile(t, "podCIDRs: [10.244.0.0/16]\nnonMasqueradeCIDRs: ['::/0']\n")
	c.RunKith(0, "install", "--image", c.Image, "--config", config, "--skip-preflight")
	c.MustApply(webManifest + serviceManifest("web", webNodePort, "SingleStack"))

	follow(c, "1.")
	rebootWithIPv6(c, controlPlane) // step 2
	_, err := c.OutsideRun(t.Context(), "ip", "address", "add", c.OutsideAddresses()[1].String()+"/64", "dev", "eth0", "nodad")
	c.Must(err)
	c.MustApply(serviceManifest("early", earlyNodePort, "RequireDualStack"))
	c.Step("Services have IPv6 before pods", func(c *fixture.Cluster) {
		c.MustKith("test --timeout 1m --only pods,clusterip,hairpin,nodeport", 0, "pods have no IPv6 addresses")
	})

	// The worker keeps its IPv4 flags for now, so it gets an IPv6 pod CIDR without an IPv6 node IP.
	follow(c, "3.", "NODE", c.NodeName(worker))
	reboot(c, worker, cluster.IPv4)
	c.Step("one node is converted", checkHalfConverted)

	follow(c, "3.", "NODE", c.NodeName(controlPlane))
	reboot(c, controlPlane, cluster.Dual)
	c.Step("one node has no IPv6 node IP", func(c *fixture.Cluster) {
		awaitNodePort(c, c.Members[controlPlane].Addresses[1], earlyNodePort)
		c.MustKith("test --timeout 1m --only pods,nodeport,hostport", 0, "no IPv6 InternalIP on "+c.NodeName(worker))
	})

	rebootWithIPv6(c, worker)
	c.Step("all nodes are converted", checkConverted)
	c.Step("a node address that the Node does not list", checkUnlistedAddress)
}

func checkHalfConverted(c *fixture.Cluster) {
	follow(c, "4.")
	c.MustKith("install --image "+c.Image, 0, "warning PodCIDRFamilyMissing", "Nodes:  "+c.NodeName(controlPlane), "that their nodes share", "Kith is ready")

	old := c.Members[controlPlane]
	awaitNodePort(c, old.Addresses[0], earlyNodePort)
	awaitIPv6Endpoint(c, "early", worker)
	if connectFromOutside(c, old.Addresses[1], earlyNodePort) == nil {
		c.T.Error("the IPv6 NodePort of the node without an IPv6 pod CIDR works, but the warning says that it does not")
	}
	c.MustKith(fmt.Sprintf("why %s node/%s:%d", c.OutsideAddresses()[1], old.Name, earlyNodePort), 1, "IPv6 pod CIDR")
}

func checkConverted(c *fixture.Cluster) {
	follow(c, "5.")
	for i, n := range c.Members {
		awaitIPv6Endpoint(c, "web", i)
		for _, ip := range n.Addresses {
			awaitNodePort(c, ip, webNodePort)
		}
	}
	follow(c, "6.")
	if out := c.MustKith("status", 0); strings.Contains(out, "PodCIDR") {
		c.T.Errorf("got a problem with pod CIDRs, want none:\n%s", out)
	}
}

// checkUnlistedAddress gives the worker a second IPv6 address on the node network, as SLAAC does.
func checkUnlistedAddress(c *fixture.Cluster) {
	listed, unlisted := c.Members[worker].Addresses[1], nodeNetworkIPv6(c, 150)
	c.RunOnNode(worker, fmt.Sprintf("ip address add %s/64 dev eth0 nodad", unlisted))
	c.MustApply(fixture.IdlePod("client", c.NodeName(controlPlane)))
	netns := c.PodNetns(c.NodeName(controlPlane), "client")
	connect := func(ip netip.Addr) error {
		return exec.CommandContext(c.T.Context(), "nsenter", "--net="+netns, "nc", "-z", "-w", "3", ip.String(), fmt.Sprint(kubeletPort)).Run()
	}
	c.Await("the pod reaches the Node's IP", func() error { return connect(listed) })
	c.AwaitKubectlOutput("get node "+c.NodeName(worker)+" -o jsonpath={.metadata.annotations}", unlisted.String())
	if connect(unlisted) == nil {
		c.T.Error("the node accepted a pod's IP from outside the tunnel")
	}
	why := fmt.Sprint("why default/client ", netip.AddrPortFrom(unlisted, kubeletPort))
	c.Step("kith why gives the remedy", func(c *fixture.Cluster) { c.MustKith(why, 1, "nonMasqueradeCIDRs") })

	follow(c, "Pods without IPv6 masquerading")
	c.Await("the pod reaches the unlisted address", func() error { return connect(unlisted) })
	c.MustKith(why, 0)
}

// follow runs the commands of one section of the guide. replacements are pairs of placeholder and value.
func follow(c *fixture.Cluster, section string, replacements ...string) {
	c.T.Helper()
	path := strings.Join([]string{filepath.Dir(c.CLI.Path), c.Set.Bin(), os.Getenv("PATH")}, ":")
	term := fixture.NewTerminal(c.T, []string{"PATH=" + path, "KUBECONFIG=" + c.Kubeconfig()})
	replacements = append(replacements, "kith test\n", "kith test --timeout 1m\n") // other clusters share the CPUs
	term.RunPage(fixture.ReadPage(c.T, "docs/install/dual-stack.md").Section(section).Replace(replacements...))
}

// nodeNetworkIPv6 returns the IPv6 address on the node network whose last byte is host.
func nodeNetworkIPv6(c *fixture.Cluster, host byte) netip.Addr {
	ipv6 := *c.Cluster
	ipv6.Stack = cluster.IPv6
	address := ipv6.OutsideAddresses()[0].As16()
	address[15] = host
	return netip.AddrFrom16(address)
}

// rebootWithIPv6 gives a node an IPv6 address, and its components the flags of the guide's second step.
func rebootWithIPv6(c *fixture.Cluster, node int) {
	c.T.Helper()
	n := &c.Members[node]
	n.Addresses = append(n.Addresses, nodeNetworkIPv6(c, n.Addresses[0].As4()[3]))
	reboot(c, node, cluster.Dual)
}

// reboot restarts a node with the flags of the given stack, and waits until Kith works again.
func reboot(c *fixture.Cluster, node int, flags cluster.Stack) {
	c.T.Helper()
	c.AwaitTerminatingNamespaces()
	c.Stack = flags
	c.Must(c.PowerCycle(c.NodeName(node)))
	c.Stack = cluster.Dual
	c.AwaitKubectlOutput("get nodes", c.NodeName(node))
	c.AwaitKith("status --wait --timeout 1m", 0)
	c.WaitForNodes()
	c.KubectlWithTimeout("-n", "kube-system", "rollout", "status", "deployment/coredns")
}

func awaitIPv6Endpoint(c *fixture.Cluster, service string, node int) {
	c.T.Helper()
	const nodeNames = `jsonpath={.items[?(@.addressType=="IPv6")].endpoints[?(@.conditions.ready==true)].nodeName}`
	c.AwaitKubectlOutput("get endpointslices -l kubernetes.io/service-name="+service+" -o "+nodeNames, c.NodeName(node))
}

func awaitNodePort(c *fixture.Cluster, ip netip.Addr, port int) {
	c.T.Helper()
	c.Await(fmt.Sprintf("port %d of %s works", port, ip), func() error { return connectFromOutside(c, ip, port) })
}

func connectFromOutside(c *fixture.Cluster, ip netip.Addr, port int) error {
	_, err := c.OutsideRun(c.T.Context(), "nc", "-z", "-w", "3", ip.String(), fmt.Sprint(port))
	return err
}
