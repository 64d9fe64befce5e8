//go:build e2e

package podrange

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	podSubnet = "192.168.0.0/16,fd00:10:244::/56"
	// homeHost is in a part of podSubnet that no Node has. The nodes reach it through their default route.
	homeHost = "192.168.200.5"
	marker   = "readable:"

	kubeadmConfig = `{apiVersion: v1, kind: ConfigMap, metadata: {name: kubeadm-config, namespace: kube-system},
  data: {ClusterConfiguration: "networking: {podSubnet: '` + podSubnet + `'}"}}`
)

func TestPodRangeIsGuardedWithoutCuttingRealHosts(t *testing.T) {
	c := fixture.Start(t, cluster.Spec{Name: "range", Nodes: 2, Stack: cluster.Dual, PodRange: netip.MustParsePrefix("192.168.0.0/16")})
	c.MustApply(kubeadmConfig)
	c.Must(c.InstallKith(t.Context()))
	_, err := c.OutsideRun(t.Context(), "ip", "address", "add", homeHost+"/32", "dev", "lo")
	c.Must(err)
	for _, router := range c.OutsideAddresses() {
		c.RunOnNode(0, "ip route replace default via "+router.String())
	}
	c.MustApply(fixture.IdlePod("client", c.NodeName(0)))
	client := c.PodNetns(c.NodeName(0), "client")
	reachesHomeHost := func() error { return connect(client, homeHost, 2*time.Second) }

	c.Step("kubeadm's range is guarded unless home networks use it", func(c *fixture.Cluster) {
		c.Await("the pod reaches the host", reachesHomeHost)
		// The IPv4 packets also show that the capture finds a leak.
		if got, want := joinBesideStoppedAgent(c, client, "first"), []string{"IPv4"}; !slices.Equal(got, want) {
			c.T.Errorf("got readable packets of %v, want %v", got, want)
		}
	})
	c.Step("podCIDRs are guarded", func(c *fixture.Cluster) {
		c.ReconfigureAgents("podCIDRs: [" + strings.ReplaceAll(podSubnet, ",", ", ") + "]")
		if got := joinBesideStoppedAgent(c, client, "second"); len(got) > 0 {
			c.T.Errorf("got readable packets of %v, want none", got)
		}
	})
	c.Step("why gives the remedy for a real host", func(c *fixture.Cluster) {
		if reachesHomeHost() == nil {
			c.T.Fatal("the pod reaches a host in podCIDRs without a route")
		}
		why := "why default/client " + homeHost + ":8080"
		if out := c.MustKith(why, 1, "add a route to its network"); strings.Contains(out, "drops traffic that the policies allow") {
			c.T.Errorf("got an alarm about the kernel, want none:\n%s", out)
		}
		c.RunOnNode(0, "ip route add 192.168.200.0/24 via "+c.OutsideAddresses()[0].String())
		c.Await("the pod reaches the host", reachesHomeHost)
		c.AwaitKith(why+" --probe", 0)
	})
	c.Must(c.CheckNoDisagreement(t.Context(), ""))
}

// joinBesideStoppedAgent lets the second node join with new pod CIDRs while the first node's agent is stopped. It
// returns the IP families in which datagrams for a new pod, from the first node or its pod client, were readable on the
// underlay. A connection that starts meanwhile must open once the agent continues.
func joinBesideStoppedAgent(c *fixture.Cluster, client, pod string) (families []string) {
	signal := func(s syscall.Signal) {
		// The kubelet would restart the agent after its liveness probe has failed.
		c.Must(c.Signal(c.NodeName(0), "kubelet", s))
		c.Must(c.Signal(c.NodeName(0), "kith-agent", s))
	}
	signal(syscall.SIGSTOP)
	podIPs := rejoinAndStartPod(c, pod)
	search, err := c.SearchUnderlay(marker)
	c.Must(err)
	for _, netns := range []string{client, fixture.NodeNetns(c.NodeName(0))} {
		for _, ip := range podIPs {
			c.Must(nsenter.Path(netns, func() error { return sendDatagrams(ip) }))
		}
	}
	found, err := search.Stop()
	c.Must(err)
	for family := range found {
		families = append(families, family)
	}

	waiting := make(chan error)
	go func() { waiting <- connect(client, podIPs[1].String(), fixture.WaitTimeout) }()
	c.Await("the connection waits", func() error {
		var sockets string
		err := nsenter.Path(client, func() (err error) {
			sockets, err = readTCP6Sockets()
			return err
		})
		if err != nil {
			return err
		}
		return fixture.Contains(sockets, ":1F90 02 ") // SYN_SENT to port 8080
	})
	signal(syscall.SIGCONT)
	c.Must(<-waiting)
	c.WaitForNodes()
	slices.Sort(families)
	return families
}

func rejoinAndStartPod(c *fixture.Cluster, pod string) (podIPs []netip.Addr) {
	node := c.NodeName(1)
	before := c.MustKubectl("get", "node", node, "-o", "jsonpath={.spec.podCIDR}")
	c.MustKubectl("delete", "node", node)
	c.Must(c.Kill(node, "kubelet"))
	c.Await("the Node has another pod CIDR", func() error {
		if cidr, err := c.Kubectl(c.T.Context(), "get", "node", node, "-o", "jsonpath={.spec.podCIDR}"); err != nil || cidr == "" || cidr == before {
			return fmt.Errorf("got %q (%v)", cidr, err)
		}
		return nil
	})
	c.MustApply(fixture.WebServerPod(pod, node))
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/"+pod)
	for ip := range strings.FieldsSeq(c.MustKubectl("get", "pod", pod, "-o", "jsonpath={.status.podIPs[*].ip}")) {
		podIPs = append(podIPs, netip.MustParseAddr(ip))
	}
	return podIPs
}

func sendDatagrams(to netip.Addr) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 53)))
	if err != nil {
		return err
	}
	family := "IPv6"
	if to.Is4() {
		family = "IPv4"
	}
	for range 20 {
		_, _ = fmt.Fprintln(conn, marker+family) // a drop on the sending node is an error
		time.Sleep(10 * time.Millisecond)
	}
	return conn.Close()
}

func readTCP6Sockets() (string, error) {
	text, err := os.ReadFile("/proc/thread-self/net/tcp6")
	return string(text), err
}

func connect(netns, ip string, timeout time.Duration) error {
	return nsenter.Path(netns, func() error {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(ip, "8080"), timeout)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
