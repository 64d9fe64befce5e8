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
	// lanHost and hostInNextBlocks are in a part of podSubnet that no Node has, and the latter is in the allocator's
	// next blocks. The nodes reach them through their default route.
	lanHost          = "192.168.200.5"
	hostInNextBlocks = "192.168.7.5"
	marker           = "readable:"
)

func kubeadmConfig(podSubnet string) string {
	return `{apiVersion: v1, kind: ConfigMap, metadata: {name: kubeadm-config, namespace: kube-system},
  data: {ClusterConfiguration: "networking: {podSubnet: '` + podSubnet + `'}"}}`
}

func TestPodRangeIsGuardedWithoutCuttingRealHosts(t *testing.T) {
	c := fixture.Start(t, cluster.Spec{Name: "range", Nodes: 2, Stack: cluster.Dual, PodRange: netip.MustParsePrefix("192.168.0.0/16")})
	assigned := strings.Fields(c.MustKubectl("get", "nodes", "-o", "jsonpath={.items[*].spec.podCIDRs[*]}"))
	c.MustApply(kubeadmConfig(strings.Join(assigned, ",")))
	c.Must(c.InstallKith(t.Context()))
	for _, host := range []string{lanHost, hostInNextBlocks} {
		_, err := c.OutsideRun(t.Context(), "ip", "address", "add", host+"/32", "dev", "lo")
		c.Must(err)
	}
	for _, router := range c.OutsideAddresses() {
		c.RunOnNode(0, "ip route replace default via "+router.String())
	}
	c.MustApply(fixture.IdlePod("client", c.NodeName(0)))
	client := c.PodNetns(c.NodeName(0), "client")
	reachesLANHost := func() error { return connect(client, lanHost, 2*time.Second) }

	c.Step("a node outside podSubnet starts no pod until the range grows", func(c *fixture.Cluster) {
		rejoin(c)
		c.MustApply(fixture.WebServerPod("waiting", c.NodeName(1)))
		if out := c.AwaitKith("status", 1, "AgentNotReady", "outside the cluster's pod ranges"); strings.Contains(out, "firewalls") {
			c.T.Errorf("got a status that blames firewalls, want only the range:\n%s", out)
		}
		time.Sleep(10 * time.Second) // a pod would start in this time
		if ip := c.MustKubectl("get", "pod", "waiting", "-o", "jsonpath={.status.podIP}"); ip != "" {
			c.T.Errorf("got a pod with the IP %s in a refused pod CIDR, want none", ip)
		}
		c.MustApply(kubeadmConfig(podSubnet))
		for _, ip := range awaitPodIPs(c, "waiting") {
			c.Must(connect(client, ip.String(), fixture.WaitTimeout))
		}
	})
	// The node's own DNS to the next blocks is not guarded. It also shows that the capture finds a leak.
	onlyNodeDNS := []string{"node/IPv4/53"}
	c.Step("a range that home networks use is guarded only while the agent is stopped", func(c *fixture.Cluster) {
		c.Await("the pod reaches the host", reachesLANHost)
		c.Must(connect(client, hostInNextBlocks, 2*time.Second))
		if got := joinBesideStoppedAgent(c, client, "first"); !slices.Equal(got, onlyNodeDNS) {
			c.T.Errorf("got readable packets of %v, want %v", got, onlyNodeDNS)
		}
		c.Await("the pod reaches the host in the next blocks", func() error { return connect(client, hostInNextBlocks, 2*time.Second) })
	})
	c.Step("kube-proxy gives the range without kubeadm", func(c *fixture.Cluster) {
		c.MustKubectl("-n", "kube-system", "delete", "configmap", "kubeadm-config")
		c.ReconfigureAgents("{}")
		if got := joinBesideStoppedAgent(c, client, "without-kubeadm"); !slices.Equal(got, onlyNodeDNS) {
			c.T.Errorf("got readable packets of %v, want %v", got, onlyNodeDNS)
		}
	})
	c.Step("podCIDRs are guarded", func(c *fixture.Cluster) {
		c.ReconfigureAgents("podCIDRs: [" + strings.ReplaceAll(podSubnet, ",", ", ") + "]")
		if got := joinBesideStoppedAgent(c, client, "second"); len(got) > 0 {
			c.T.Errorf("got readable packets of %v, want none", got)
		}
	})
	c.Step("status and why give the remedy for a real host", func(c *fixture.Cluster) {
		c.MustKubectl("delete", "pod", "waiting", "first", "without-kubeadm")                                                 // their IPs are in earlier pod CIDRs
		c.MustKubectl("-n", "kube-system", "delete", "pods", "--field-selector=spec.nodeName="+c.NodeName(1), "--wait=false") // CoreDNS may be there
		c.Await("status names the host", func() error {
			if reachesLANHost() == nil {
				c.T.Fatal("the pod reaches a host in podCIDRs without a route")
			}
			_, err := c.CheckKith("status", 0, "PodRangeDropsHost", lanHost, "Add a route")
			return err
		})
		why := "why default/client " + lanHost + ":8080"
		if out := c.MustKith(why, 1, "add a route to its network"); strings.Contains(out, "drops traffic that the policies allow") {
			c.T.Errorf("got an alarm about the kernel, want none:\n%s", out)
		}
		c.RunOnNode(0, "ip route add 192.168.200.0/24 via "+c.OutsideAddresses()[0].String())
		c.Await("the pod reaches the host", reachesLANHost)
		c.AwaitKith(why+" --probe", 0)
	})
	c.Must(c.CheckNoDisagreement(t.Context(), ""))
}

// joinBesideStoppedAgent lets the second node join with new pod CIDRs while the first node's agent is stopped. It
// returns the senders (the first node or its pod client), IP families and ports whose datagrams for a new pod were
// readable on the underlay. A connection that starts meanwhile must open once the agent continues.
func joinBesideStoppedAgent(c *fixture.Cluster, client, pod string) (leaks []string) {
	signal := func(s syscall.Signal) {
		// The kubelet would restart the agent after its liveness probe has failed.
		c.Must(c.Signal(c.NodeName(0), "kubelet", s))
		c.Must(c.Signal(c.NodeName(0), "kith-agent", s))
	}
	signal(syscall.SIGSTOP)
	rejoin(c)
	c.MustApply(fixture.WebServerPod(pod, c.NodeName(1)))
	podIPs := awaitPodIPs(c, pod)
	search, err := c.SearchUnderlay(marker)
	c.Must(err)
	for sender, netns := range map[string]string{"pod": client, "node": fixture.NodeNetns(c.NodeName(0))} {
		for _, ip := range podIPs {
			for _, port := range []uint16{53, 8125} {
				c.Must(nsenter.Path(netns, func() error { return sendDatagrams(sender, netip.AddrPortFrom(ip, port)) }))
			}
		}
	}
	found, err := search.Stop()
	c.Must(err)
	for leak := range found {
		leaks = append(leaks, leak)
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
	slices.Sort(leaks)
	return leaks
}

// rejoin registers the second node again, which gives it new pod CIDRs.
func rejoin(c *fixture.Cluster) {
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
}

func awaitPodIPs(c *fixture.Cluster, pod string) (podIPs []netip.Addr) {
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/"+pod)
	for ip := range strings.FieldsSeq(c.MustKubectl("get", "pod", pod, "-o", "jsonpath={.status.podIPs[*].ip}")) {
		podIPs = append(podIPs, netip.MustParseAddr(ip))
	}
	return podIPs
}

func sendDatagrams(sender string, to netip.AddrPort) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return err
	}
	family := "IPv6"
	if to.Addr().Is4() {
		family = "IPv4"
	}
	for range 20 {
		_, _ = fmt.Fprintf(conn, "%s%s/%s/%d\n", marker, sender, family, to.Port()) // a drop on the sending node is an error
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
