//go:build kernel

package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/plugins/pkg/ns"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/gateway"
	"github.com/kithnet/kith/internal/hostport"
	"github.com/kithnet/kith/internal/localpod"
	"github.com/kithnet/kith/kithtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestChainedPluginSurvivesAgentStart checks that the agent keeps a plugin that another installer appended to the
// conflist. The test uses the real tuning plugin, behind a wrapper that rejects CNI 1.1.0 as older plugins do.
func TestChainedPluginSurvivesAgentStart(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	tuning, file := filepath.Join(n.runtime.Path[0], "tuning"), filepath.Join(t.TempDir(), conflist.FileName)
	runCommand(t, "go", "build", "-o", tuning+".real", "github.com/containernetworking/plugins/plugins/meta/tuning")
	must(t, os.WriteFile(tuning, []byte("#!/bin/sh\nconf=$(cat)\ncase $conf in *'\"cniVersion\":\"1.1.0\"'*) exit 1;; esac\necho \"$conf\" | $0.real\n"), 0o755))
	must(t, os.WriteFile(file, fmt.Appendf(nil, `{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"name":"kith","plugins":[%s,
		{"type":"tuning","sysctl":{"net.ipv4.conf.IFNAME.log_martians":"1"},"dataDir":%q}]}`, n.confList.Plugins[0].Bytes, t.TempDir()), 0o644))
	status := func() (err error) {
		n.confList, err = libcni.NetworkConfFromFile(file)
		must(t, err)
		return n.runtime.GetStatusNetworkList(t.Context(), n.confList)
	}
	if status() == nil {
		t.Fatal("the chained plugin accepts CNI 1.1.0")
	}
	must(t, conflist.Write(filepath.Dir(file), filepath.Join(n.dir, "run", "agent.sock")))
	must(t, status())
	pod := n.addPod(t, "aaa", kithtest.Sandbox(t))
	if got := runInNetns(t, pod.NetNS, "cat", "/proc/sys/net/ipv4/conf/eth0/log_martians"); got != "1\n" {
		t.Errorf("the chained plugin did not run: log_martians is %s", got)
	}
}

// TestBridgedGuestResolvesTheGateway checks that a bridged VM can resolve its gateway. As in KubeVirt's bridge binding,
// the guest takes over the pod's MAC and IP addresses and has no permanent neighbor entries.
func TestBridgedGuestResolvesTheGateway(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	pod, guest := newTestNode(t, "1.1.0").addPod(t, "aaa", kithtest.Sandbox(t)), kithtest.Sandbox(t)
	a := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "aaa", IfName: "eth0"}}, 1420)
	a.Addresses, a.Complete = kithtest.Addrs("10.1.0.2", "fd00::2"), true
	runInNetns(t, pod.NetNS, "sh", "-ec", `ip addr flush dev eth0; ip link add br0 up type bridge; ip link set eth0 address 02:00:00:00:00:09 master br0
		ip link add tap0 up master br0 type veth peer vm0 netns `+guest)
	runInNetns(t, guest, "sh", "-ec", `ip link set vm0 address `+a.PodMAC.String()+` up; ip addr add 10.1.0.2/32 dev vm0; ip addr add fd00::2/128 dev vm0 nodad
		ip route add 169.254.1.1 dev vm0; ip route add default via 169.254.1.1; ip route add default via fe80::1 dev vm0`)
	reaches := func(addr string) bool {
		return exec.Command("nsenter", "--net="+guest, "ping", "-c1", "-W0.3", addr).Run() == nil
	}
	if reaches("192.0.2.1") || reaches("2001:db8::1") {
		t.Fatal("the guest does not depend on the responder")
	}
	before := runCommand(t, "ip", "neigh")
	var r gateway.Responder
	defer r.Close()
	must(t, r.Sync([]cni.Attachment{a}))
	kithtest.Eventually(t, "the guest reaches the node", func() bool { return reaches("192.0.2.1") && reaches("2001:db8::1") })
	if after := runCommand(t, "ip", "neigh"); strings.Count(after, "\n") != strings.Count(before, "\n") {
		t.Errorf("the node learned neighbors: had\n%sand has\n%s", before, after)
	}
}

func TestReservedHostPortIsRefused(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	pod := runtimeConf("aaa", kithtest.Sandbox(t))
	pod.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 51820, "containerPort": 80, "protocol": "udp"}}}
	_, err := n.runtime.AddNetworkList(t.Context(), agentConfList(t, filepath.Join(n.dir, "run", "agent.sock")), pod)
	if err == nil || !strings.Contains(err.Error(), "hostPort 51820/UDP") || !strings.Contains(err.Error(), "wireguard.port") {
		t.Errorf("ADD: %v", err)
	}
	if left := n.leftovers(t); left != "" {
		t.Error(left)
	}
}

func TestHostPortsAreRestoredAfterRulesetFlush(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	client := n.addPod(t, "client", kithtest.Sandbox(t)).NetNS
	nft, err := exec.LookPath("nft")
	onlyNft := t.TempDir()
	must(t, errors.Join(err, os.Symlink(nft, filepath.Join(onlyNft, "nft"))))
	// portmap uses iptables if it finds it, and otherwise nft.
	for i, path := range []string{os.Getenv("PATH"), onlyNft} {
		t.Setenv("PATH", path)
		flushAndRestore(t, n, client, kithtest.Addrs(fmt.Sprint("10.1.0.", 3+i), fmt.Sprint("fd00::", 3+i)))
	}
}

func flushAndRestore(t *testing.T, n *testNode, client string, podIPs []netip.Addr) {
	pod := podWithHostPort("server", kithtest.Sandbox(t))
	_, err := n.runtime.AddNetworkList(t.Context(), n.confList, pod)
	must(t, err)
	var tcp4, tcp6 net.Listener
	var udp net.PacketConn
	must(t, ns.WithNetNSPath(pod.NetNS, func(ns.NetNS) error {
		var errs [3]error
		tcp4, errs[0] = net.Listen("tcp4", ":80")
		tcp6, errs[1] = net.Listen("tcp6", ":80")
		udp, errs[2] = net.ListenPacket("udp4", ":80")
		return errors.Join(errs[:]...)
	}))
	defer tcp4.Close()
	defer tcp6.Close()
	defer udp.Close()
	var forwards []localpod.Forward
	forward := func(ip netip.Addr, p cni.HostPort) {
		p.ContainerPort = 80
		forwards = append(forwards, localpod.Forward{HostPort: p, Network: "kith", ContainerID: "server", PodIP: ip})
	}
	for port := range uint16(100) {
		forward(podIPs[port%2], cni.HostPort{Protocol: "tcp", Port: 8080 + port/2})
	}
	forward(podIPs[0], cni.HostPort{Protocol: "udp", Port: 8080})
	forward(podIPs[0], cni.HostPort{Protocol: "tcp", Port: 9090, HostIP: netip.MustParseAddr("127.0.0.1")})
	var r hostport.Restorer
	sync := func(when string, want int) {
		if got, err := r.Sync(forwards); got != want || err != nil {
			t.Fatalf("%s: restored %d host ports, want %d: %v", when, got, want, err)
		}
	}
	dial := func(from, network, to string) (conn net.Conn, err error) {
		err = ns.WithNetNSPath(from, func(ns.NetNS) error { conn, err = net.DialTimeout(network, to, 20*time.Second); return err })
		if err == nil {
			t.Cleanup(func() { conn.Close() })
		}
		return conn, err
	}
	sync("with portmap's rules", 0)

	// On a real node, the agent first restores its own table, which keeps conntrack and NAT active. Table t stands in
	// for it.
	runCommand(t, "nft", "flush ruleset; add table ip t; add chain ip t c { type nat hook postrouting priority 0; }; add rule ip t c oifname none masquerade")
	if _, err := dial(client, "tcp", "192.0.2.1:8080"); err == nil {
		t.Fatal("the host port survived the flush")
	}
	stream, err := dial(client, "udp", "192.0.2.1:8080")
	must(t, err)
	_, _ = stream.Write([]byte("lost"))
	sync("after the flush", len(forwards))
	sync("again", 0)
	const self = "/proc/thread-self/ns/net"
	for _, c := range [][2]string{
		{client, "192.0.2.1:8080"}, {client, "[2001:db8::1]:8129"}, {self, "192.0.2.1:8080"}, {self, "127.0.0.1:9090"},
		{pod.NetNS, "192.0.2.1:8080"}, {pod.NetNS, "[2001:db8::1]:8080"},
	} {
		if _, err := dial(c[0], "tcp", c[1]); err != nil {
			t.Errorf("from %s: %v", c[0], err)
		}
	}
	for _, to := range []string{"192.0.2.1:9090", podIPs[0].String() + ":8080"} {
		if _, err := dial(client, "tcp", to); err == nil {
			t.Errorf("%s is forwarded", to)
		}
	}
	kithtest.Eventually(t, "a UDP flow that started without the rules arrives", func() bool {
		_, _ = stream.Write([]byte("found"))
		_ = udp.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		_, _, err := udp.ReadFrom(make([]byte, 8))
		return err == nil
	})

	must(t, n.runtime.DelNetworkList(t.Context(), n.confList, pod))
	forwards = nil
	sync("after DEL", 0)
	if tables := runCommand(t, "nft", "list", "tables"); strings.Contains(tables, "kith") {
		t.Errorf("left after DEL:\n%s", tables)
	}
}
