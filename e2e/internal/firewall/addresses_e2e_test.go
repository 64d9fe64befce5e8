//go:build e2e

package firewall

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestSecondaryAddressesBelongToTheirNode(t *testing.T) {
	c := withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwaddr", Nodes: 2, Stack: cluster.Dual}))
	node, own := fixture.NodeNetns(c.NodeName(1)), c.SpareAddresses(1)
	c.MustApply(fixture.IdlePod("client", c.NodeName(1)))
	pod := c.PodNetns(c.NodeName(1), "client")
	c.MustKubectl("apply", "-f", c.firewallFile("web", webRule))
	c.awaitReasons("web", "Accepted Enforced NotRequested")
	kubelet := func(like netip.Addr) netip.AddrPort {
		return netip.AddrPortFrom(c.Members[0].Addresses[like.BitLen()/128], 10250)
	}
	awaitAdmitted := func() {
		t.Helper()
		for _, a := range own {
			c.Await("the kubelet admits "+a.String(), func() error { return checkConnects(node, a, kubelet(a), true) })
			c.Await("the kubelet admits the pod", func() error { return checkConnects(pod, netip.Addr{}, kubelet(a), true) })
		}
	}

	t.Log("Linux prefers a new IPv6 address as the source")
	c.RunOnNode(1, fmt.Sprintf("ip address add %s/24 dev eth0; ip address add %s/64 dev eth0 nodad", own[0], own[1]))
	awaitAdmitted()
	c.AwaitKith(fmt.Sprintf("why node/%s %s", c.NodeName(1), kubelet(own[1])), 0)
	c.AwaitKith(fmt.Sprintf("why %s %s", c.unlistedIPs[0], netip.AddrPortFrom(own[0], 10250)), 1, "no rule of NodeFirewall web allows it")

	t.Log("a node cannot claim a stranger's address")
	c.RunOnNode(1, fmt.Sprintf("echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore; ip link add claim up type bridge; ip address add %s dev claim; ip address add %s dev claim nodad preferred_lft 0", c.unlistedIPs[0], c.unlistedIPs[1]))
	c.AwaitKubectlOutput("get node "+c.NodeName(1)+" -o jsonpath={.metadata.annotations}", c.unlistedIPs[0].String(), c.unlistedIPs[1].String())
	for _, a := range c.unlistedIPs {
		c.requireScan(kubelet(a).Addr(), 22, 80, 443, 6443, 9345)
	}
	c.RunOnNode(1, "ip link del claim")

	t.Log("the proofs survive a restart of the agent that holds them")
	c.Must(c.Kill(c.NodeName(0), "kith-agent"))
	for range 20 {
		c.Must(checkConnects(node, own[1], kubelet(own[1]), true))
	}
	c.AwaitKith("status", 0)
	awaitAdmitted()

	t.Log("an address that moves to another host is outside the cluster")
	c.RunOnNode(1, fmt.Sprintf("ip address del %s/24 dev eth0", own[0]))
	c.Await("the table lacks the address", func() error {
		if strings.Contains(c.RunOnNode(0, "nft list table inet kith_firewall"), own[0].String()) {
			return fmt.Errorf("it has %s", own[0])
		}
		return nil
	})

	t.Log("an address that cannot be proved is reported")
	unconfirmedIP := c.SpareAddresses(2)[0]
	c.RunOnNode(1, fmt.Sprintf("nft 'table inet early { chain in { type filter hook prerouting priority -400; ip daddr %s ip protocol icmp drop; }; }'; ip address add %[1]s/24 dev eth0", unconfirmedIP))
	c.Await("kith status reports the address", func() error {
		c.Must(checkConnects(node, unconfirmedIP, kubelet(unconfirmedIP), false))
		_, err := c.CheckKith("status", 1, "NodeAddressUnproved", unconfirmedIP.String())
		return err
	})
	c.RunOnNode(1, "nft delete table inet early")
	c.Await("the next denial leads to a proof", func() error { return checkConnects(node, unconfirmedIP, kubelet(unconfirmedIP), true) })

	t.Log("many load balancer IPs do not displace the address of another interface")
	second := c.SpareAddresses(3)[0]
	c.RunOnNode(1, fmt.Sprintf("ip link add eth1 up type veth peer name eth2; ip link set eth2 up; ip address add %s dev eth1; "+
		"echo 0 >/proc/sys/net/ipv4/conf/all/arp_ignore; for i in $(seq 70); do ip address add 10.8.0.$i dev eth0; done", second))
	c.AwaitKith("status", 0, "has reached the limit of 64")
	c.Await("the kubelet admits the other interface", func() error { return checkConnects(node, second, kubelet(second), true) })

	t.Log("the proofs of a dead node expire")
	c.Must(c.Disconnect(c.NodeName(1)))
	c.onOutside(fmt.Sprintf("ip address add %s dev eth0", second))
	c.RunOnNode(0, "ip neighbor flush to "+second.String())
	c.Await("the address's new host is denied", func() error { return checkConnects(c.OutsideNetns(), second, kubelet(second), false) })
	c.Must(checkConnects(c.OutsideNetns(), second, c.nodePort(0, 6443), true)) // so the host has a path to the node
	c.AwaitKith("status", 1, "AgentUnavailable")
	c.Must(c.Reconnect(c.NodeName(1)))
	c.RunOnNode(1, "ip link del eth1")
	c.MustKith("status --wait", 0)

	t.Log("denials can be exported")
	c.MustKith("config set flows.export=denied flows.exportFirewall=true encryptNodes=true", 0)
	c.Await("the export has a denial of the firewall", func() error {
		c.Must(c.checkPort("tcp", kubelet(own[0]), false))
		return fixture.Contains(c.MustKubectl("-n", "kith-system", "logs", "-l", "app.kubernetes.io/name=kith", "-c", "flows", "--tail=100"), `"firewall":`, c.unlistedIPs[0].String())
	})

	t.Log("an outside host does not become a node by routing through its tunnel")
	c.AwaitKith("status", 0, "2 of 2 also encrypt traffic to node IPs")
	c.serve(node, 80, 9000)
	for family, far := range c.Members[1].Addresses {
		c.onOutside(fmt.Sprintf("ip route add %s via %s", far, c.Members[0].Addresses[family]))
		c.awaitPort(netip.AddrPortFrom(far, 80), true)
		c.Must(errors.Join(c.checkPort("tcp", netip.AddrPortFrom(far, 9000), false), c.checkPort("udp", netip.AddrPortFrom(far, 9000), false)))
	}
	c.MustKubectl("patch", "nodefirewall", "web", "--type=merge", "-p", fmt.Sprintf(`{"spec": {"nodeSelector": {"matchLabels": {"kubernetes.io/hostname": %q}}}}`, c.NodeName(1)))
	c.AwaitKith("status", 0, "through these nodes without a firewall: "+c.NodeName(0))
	c.awaitPort(c.nodePort(1, 9000), true) // so the connections above did take the tunnel
}
