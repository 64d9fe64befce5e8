//go:build kernel

package agent

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay"
)

// These tests put the default settings beside what other software sets up on a node.

// run runs a program in a network namespace, with input as its standard input.
func (l nodeLab) run(in *testNetns, input, program string, args ...string) {
	l.Helper()
	mustDo(l, "run "+program, in.do(func() error {
		cmd := exec.Command(program, args...)
		cmd.Stdin = strings.NewReader(input)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}))
}

func (l nodeLab) runIP(in *testNetns, commands ...string) {
	l.Helper()
	l.run(in, strings.Join(commands, "\n")+"\n", "ip", "-batch", "-")
}

// addForeignRules adds a base chain, such as "nat hook prerouting priority -100", to a table of other software.
func (l nodeLab) addForeignRules(n *tunnelNode, hook string, rules ...string) {
	l.Helper()
	chain := strings.ReplaceAll(hook, " ", "_")
	script := fmt.Sprintf("table inet other {\nchain %s {\ntype %s;\n%s\n}\n}\n", chain, hook, strings.Join(rules, "\n"))
	l.run(n.testNetns, script, cmp.Or(os.Getenv("KITH_NFT"), "nft"), "-f", "-")
}

// addService translates connections to the IPv4 address from, and masquerades them, as kube-proxy does.
func (l nodeLab) addService(n *tunnelNode, from netip.AddrPort, backend netip.Addr) {
	l.Helper()
	l.addForeignRules(n, "nat hook prerouting priority -100", fmt.Sprintf(
		"ip daddr %s meta l4proto { tcp, udp } th dport %d meta mark set meta mark | 0x4000 dnat ip to %s:%d", from.Addr(), from.Port(), backend, echoPort))
	l.addForeignRules(n, "nat hook postrouting priority 100", "meta mark & 0x4000 != 0 masquerade fully-random")
}

// link joins two network namespaces with a veth pair, and gives each end an IPv4 address.
func (l nodeLab) link(name string, a *testNetns, ofA string, b *testNetns, ofB string) {
	l.Helper()
	pair := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: name, PeerNamespace: netlink.NsFd(b.fd)}
	pair.Name = name
	mustDo(l, "create a link", a.do(func() error { return netlink.LinkAdd(pair) }))
	l.runIP(a, "address add "+ofA+" dev "+name, "link set "+name+" up")
	l.runIP(b, "address add "+ofB+" dev "+name, "link set "+name+" up")
}

// addNodeIP makes a node report another IP, and serves echoPort there.
func (l nodeLab) addNodeIP(n *tunnelNode, addr netip.Addr) {
	n.apiNode.InterfaceIPs, n.apiNode.Addresses = append(n.apiNode.InterfaceIPs, addr), append(n.apiNode.Addresses, addr)
	l.startEchoServer(n.testNetns, netip.AddrPortFrom(addr, echoPort))
}

// withDetectedVPNs is like withDefaults, but each node first looks for its IPs on VPN devices, as its agent does.
func (l nodeLab) withDetectedVPNs() {
	l.Helper()
	vpnIPs := map[*tunnelNode][]netip.Addr{}
	for _, n := range l.nodes {
		mustDo(l, "list addresses", n.do(func() error {
			assigned, err := n.device.Interfaces().Addresses()
			for _, p := range assigned {
				if p.IsOnVPN && slices.Contains(n.apiNode.InterfaceIPs, p.Addr) {
					vpnIPs[n] = append(vpnIPs[n], p.Addr)
				}
			}
			return err
		}))
		n.apiNode.NodeTraffic = overlay.Routing{EncryptPodsToNodes: true, VPNIPs: vpnIPs[n]}.NodeTraffic(nil)
	}
	for _, n := range l.nodes {
		local, network := l.localSettings(n), compilerNetwork(n.apiNode.Name, l.apiNodes(), nil)
		local.Routing.EncryptNodes, local.Routing.VPNIPs = false, vpnIPs[n]
		l.applyMesh(n, local, nil)
		addNodeTrafficExceptions(&network.Exceptions, local, l.apiNodes(), nil)
		network.Exceptions.NodeTraffic.HasConntrackLabels = true
		l.loadTable(n, network)
	}
}

func (l nodeLab) requireEncryptedEcho(from *testNetns, to netip.AddrPort) {
	l.Helper()
	l.requireUnreadable("to "+to.String(), func() {
		for _, network := range []string{"tcp", "udp"} {
			l.requireEcho(l.dial(from, network, 0, to), plaintextMarker)
		}
	})
}

// addTailscale gives both nodes a node IP on a TUN device, with the anti-spoofing rule of Tailscale. The test process
// carries the packets between the devices.
func (l nodeLab) addTailscale(device string) {
	l.Helper()
	var devices [2]*os.File
	for i, n := range l.nodes {
		tun := &netlink.Tuntap{LinkAttrs: netlink.NewLinkAttrs(), Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true}
		tun.Name = device
		mustDo(l, "create the device", n.do(func() error { return netlink.LinkAdd(tun) }))
		devices[i] = tun.Fds[0]
		l.Cleanup(func() { tun.Fds[0].Close() })
		addr := netip.AddrFrom4([4]byte{100, 64, 0, byte(i + 1)})
		l.runIP(n.testNetns, fmt.Sprintf("address add %s/32 dev %s", addr, device), "link set "+device+" mtu 1280 up",
			"route add 100.64.0.0/10 dev "+device+" table 52", "rule add priority 5270 lookup 52")
		l.addForeignRules(n, "filter hook input priority 0", `iifname != { lo, `+device+` } ip saddr 100.64.0.0/10 drop`)
		l.addNodeIP(n, addr)
	}
	for i, from := range devices {
		go func() {
			packet := make([]byte, 2048)
			for n, err := from.Read(packet); err == nil; n, err = from.Read(packet) {
				_, _ = devices[1-i].Write(packet[:n])
			}
		}()
	}
}

// See https://github.com/tailscale/tailscale/issues/12555 for the rule.
func TestPodsReachNodeIPsBesideTailscale(t *testing.T) {
	l := newNodeLab(t)
	l.addTailscale("tailscale0")
	for _, n := range l.nodes {
		slices.Reverse(n.apiNode.InterfaceIPs) // the first IP would be the source of tunneled connections
	}
	l.withDetectedVPNs()
	l.requirePodReachesServerEncrypted()
}

// wg-quick adds rules without a priority, restores the marks of UDP packets, and sets src_valid_mark.
func TestPodsReachNodeIPsBesideWGQuick(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	for _, n := range l.nodes {
		l.runIP(n.testNetns, "tuntap add wg0 mode tun", "link set wg0 up", "route add default dev wg0 table 51820",
			"rule add not fwmark 51820 table 51820", "rule add table main suppress_prefixlength 0")
		l.addForeignRules(n, "filter hook prerouting priority -150", "meta l4proto udp meta mark set ct mark")
		l.addForeignRules(n, "filter hook postrouting priority -150", "meta l4proto udp meta mark 51820 ct mark set meta mark")
		mustDo(t, "set src_valid_mark", n.do(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/all/src_valid_mark", []byte("1"), 0) }))
		l.applyRoutes(n)
	}
	l.requirePodReachesServerEncrypted()
}

// The client's node announces the IP, as with MetalLB. See https://github.com/projectcalico/calico/issues/4817.
func TestLoadBalancerIPReachesBackendsOnAnotherNode(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.serveInServerPod()
	outside := newTestNetns(t)
	l.link("eth1", l.client.testNetns, "192.0.2.1/24", outside, "192.0.2.2/24")
	l.runIP(outside, "route add default via 192.0.2.1")
	toPod, toHost := netip.MustParseAddrPort("198.51.100.1:80"), netip.MustParseAddrPort("198.51.100.2:80")
	l.addService(l.client, toPod, l.server.attachment.Addresses[0])
	l.addService(l.client, toHost, l.server.apiNode.InterfaceIPs[0])

	l.requireEncryptedEcho(outside, toPod)
	l.requireEncryptedEcho(l.client.pod, toPod)
	l.requireEncryptedEcho(l.client.pod, toHost)
	l.requireReadable("from outside to a hostNetwork pod", []net.Conn{l.dial(outside, "tcp", 0, toHost)})
}

// See https://github.com/cilium/cilium/issues/32899.
func TestRemoteNodePortLeadsBackToNodeOfPod(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.startEchoServer(l.client.pod, netip.AddrPortFrom(l.client.attachment.Addresses[0], echoPort))
	for i, backend := range []netip.Addr{l.client.attachment.Addresses[0], l.client.apiNode.InterfaceIPs[0]} {
		nodePort := netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], uint16(30080+i))
		l.addService(l.server, nodePort, backend)
		l.requireEncryptedEcho(l.client.pod, nodePort)
	}
}

// See https://github.com/siderolabs/talos/issues/12499.
func TestUnrelatedInterfaceIsNotSourceOfPodConnections(t *testing.T) {
	l := newNodeLab(t)
	l.link("cameras", l.client.testNetns, "192.168.211.1/24", newTestNetns(t), "192.168.211.2/24")
	l.withDefaults()
	service := netip.MustParseAddrPort("10.96.0.10:443")
	l.addService(l.client, service, l.server.apiNode.InterfaceIPs[0])
	l.requireEncryptedEcho(l.client.pod, service)
	if got, want := l.requireEcho(l.dial(l.client.pod, "tcp", 0, service), "who").Addr(), l.client.apiNode.InterfaceIPs[0]; got != want {
		t.Errorf("the server saw the source %s, want %s", got, want)
	}
}

func TestPortForwardOfNodeIPAppliesToPodConnections(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	container := newTestNetns(t)
	l.link("docker0", l.server.testNetns, "172.17.0.1/24", container, "172.17.0.2/24")
	l.runIP(container, "route add default via 172.17.0.1")
	l.startEchoServer(container, netip.MustParseAddrPort("172.17.0.2:8080"))
	l.addForeignRules(l.server, "nat hook prerouting priority -100",
		"fib daddr type local meta l4proto { tcp, udp } th dport 80 dnat ip to 172.17.0.2:8080",
		fmt.Sprint("fib daddr type local meta l4proto { tcp, udp } th dport 443 dnat ip to 172.31.0.1:", echoPort))
	for _, to := range []string{"172.31.0.1:80", "172.31.0.1:443"} {
		l.requireEncryptedEcho(l.client.pod, netip.MustParseAddrPort(to))
	}
}

// See https://github.com/cilium/cilium/issues/37919.
func TestDatagramsAroundMTUCrossBetweenPodAndNode(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.requirePodReachesServerEncrypted()
	for _, addr := range l.server.apiNode.InterfaceIPs {
		at := netip.AddrPortFrom(addr, 9000)
		server, client := l.listenUDP(l.server.testNetns, at), l.dial(l.client.pod, "udp", 0, at)
		for _, size := range []int{1392, 1393, 1412, 1413, 1452, 1453, 1472, 1473} {
			l.requireUnreadable(fmt.Sprint(size, " bytes to ", addr), func() {
				payload, deadline := bytes.Repeat([]byte(plaintextMarker), 100)[:size], time.Now().Add(tunnelTimeout)
				_, err := client.Write(payload)
				mustDo(t, "send", errors.Join(err, server.SetReadDeadline(deadline), client.SetReadDeadline(deadline)))
				_, from, err := server.ReadFrom(payload)
				mustDo(t, "receive", err)
				_, err = server.WriteTo(payload, from)
				mustDo(t, "reply", err)
				_, err = io.ReadFull(client, payload)
				mustDo(t, fmt.Sprint("receive a reply of ", size, " bytes from ", addr), err)
			})
		}
	}
}

// See https://github.com/siderolabs/talos/issues/6665.
func TestPodsReachAPIServerWithoutTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.serveExemptPort()
	l.requirePodReachesServerEncrypted()
	l.addForeignRules(l.server, "filter hook input priority 0", "udp dport { 51820, 51821 } drop")
	for _, addr := range l.server.apiNode.InterfaceIPs {
		for _, from := range []*testNetns{l.client.pod, l.client.testNetns} {
			l.requireEcho(l.dial(from, "tcp", 0, netip.AddrPortFrom(addr, exemptPort)), "hello")
		}
	}
}

// See https://github.com/cilium/cilium/issues/46864.
func TestRepliesOfPodToRemoteNodeUseTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.serveInServerPod()
	l.requireUnreadable("from the node", func() { l.connectAndEcho(l.client.testNetns, l.server.attachment.Addresses, plaintextMarker) })
}

// withoutPodsToNodes configures both nodes as with encryptPodsToNodes: false.
func (l nodeLab) withoutPodsToNodes() nodeLab {
	l.server.apiNode.NodeTraffic, l.client.apiNode.NodeTraffic = "", ""
	for _, n := range l.nodes {
		l.applyMesh(n, l.withoutRouting(n), nil)
		l.loadTable(n, compilerNetwork(n.apiNode.Name, l.apiNodes(), nil))
	}
	return l
}

func TestOpenUDPFlowsSurviveRolloutAndRollback(t *testing.T) {
	l := newNodeLab(t).withoutPodsToNodes()
	var conns []net.Conn
	for _, addr := range l.server.apiNode.InterfaceIPs {
		conns = append(conns, l.dial(l.client.pod, "udp", 0, netip.AddrPortFrom(addr, echoPort)))
	}
	echo := func() {
		for _, conn := range conns {
			l.requireEcho(conn, plaintextMarker)
		}
	}
	echo()
	l.withDefaults()
	l.requireUnreadable("after the rollout", echo)
	l.withoutPodsToNodes()
	echo()
}
