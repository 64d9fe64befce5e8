//go:build kernel

package plugin

import (
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/plugins/pkg/ns"

	"github.com/kithnet/kith/internal/kithtest"
)

const (
	macvlanPackage = "github.com/containernetworking/plugins/plugins/main/macvlan"
	staticPackage  = "github.com/containernetworking/plugins/plugins/ipam/static"

	macvlanNetwork = `{"cniVersion": "1.0.0", "name": "lan", "plugins": [{"type": "macvlan", "master": "lan0",
		"ipam": {"type": "static", "addresses": [{"address": "192.0.2.7/24"}, {"address": "2001:db8::7/64"}]}}]}`
)

// TestPodWithSecondaryInterfaceOnNodeNetworkStaysReachable calls Kith and then the real macvlan plugin, as Multus does.
func TestPodWithSecondaryInterfaceOnNodeNetworkStaysReachable(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	runCommand(t, "go", "build", "-o", n.runtime.Path[0], macvlanPackage, staticPackage)
	lan, err := libcni.NetworkConfFromBytes([]byte(macvlanNetwork))
	must(t, err)
	const node = "/proc/thread-self/ns/net"
	client, pod := addLANClient(t), kithtest.Sandbox(t)
	_, err = n.runtime.AddNetworkList(t.Context(), n.confList, podWithHostPort("aaa", pod))
	must(t, err)
	runInNetns(t, pod, "sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
	serveClientIP(t, pod)
	serveClientIP(t, client)
	awaitPaths := func(when string) {
		for _, p := range []struct{ from, to, wantSource string }{
			{node, "10.1.0.2:80", "192.0.2.1"}, {node, "[fd00::2]:80", "2001:db8::1"}, // a probe
			{client, "192.0.2.1:8080", "192.0.2.9"}, {client, "[2001:db8::1]:8080", "2001:db8::9"}, // the hostPort
			{client, "192.0.2.7:80", "192.0.2.9"}, {client, "[2001:db8::7]:80", "2001:db8::9"},
			{pod, "192.0.2.9:80", "192.0.2.7"}, {pod, "[2001:db8::9]:80", "2001:db8::7"},
		} {
			kithtest.Eventually(t, fmt.Sprintf("%s sees the client %s %s", p.to, p.wantSource, when), func() bool {
				return fetchClientIP(p.from, p.to) == p.wantSource
			})
		}
	}
	secondary := &libcni.RuntimeConf{ContainerID: "aaa", NetNS: pod, IfName: "net1"}
	_, err = n.runtime.AddNetworkList(t.Context(), lan, secondary)
	must(t, err)
	awaitPaths("after ADD")

	runInNetns(t, pod, "sh", "-ec", "ip link set eth0 down; ip link set eth0 up")
	awaitPaths("after eth0 was down")

	must(t, n.runtime.DelNetworkList(t.Context(), lan, secondary))
	kithtest.Eventually(t, "the reply rules are deleted", func() bool {
		return !strings.Contains(runInNetns(t, pod, "sh", "-ec", "ip rule; ip -6 rule"), "32765:")
	})

	n.stopAgent(t, syscall.SIGTERM)
	_, err = n.runtime.AddNetworkList(t.Context(), lan, secondary)
	must(t, err)
	runInNetns(t, client, "ip", "neigh", "flush", "all") // net1 has a new MAC address
	n.startAgent(t)
	awaitPaths("after the agent has started")
}

// addLANClient moves the node's IPs to the interface lan0, and returns the network namespace of a host on that link.
func addLANClient(t *testing.T) string {
	client := kithtest.Sandbox(t)
	const configure = "ip addr add 192.0.2.$0/24 dev lan0; ip addr add 2001:db8::$0/64 dev lan0 nodad; ip link set lan0 up"
	runCommand(t, "ip", "addr", "flush", "dev", "lo", "scope", "global")
	runCommand(t, "ip", "link", "add", "lan0", "type", "veth", "peer", "name", "lan0", "netns", client)
	runCommand(t, "sh", "-ec", configure, "1")
	runInNetns(t, client, "sh", "-ec", configure, "9")
	return client
}

// serveClientIP responds to each connection to TCP port 80 with the client's IP, until the test ends.
func serveClientIP(t *testing.T, netns string) {
	for _, network := range []string{"tcp4", "tcp6"} {
		var listener net.Listener
		must(t, ns.WithNetNSPath(netns, func(ns.NetNS) (err error) {
			listener, err = net.Listen(network, ":80")
			return err
		}))
		t.Cleanup(func() { _ = listener.Close() })
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				_, _ = fmt.Fprint(conn, conn.RemoteAddr().(*net.TCPAddr).IP)
				_ = conn.Close()
			}
		}()
	}
}

// fetchClientIP returns the response of serveClientIP, or "" if the connection fails.
func fetchClientIP(netns, address string) string {
	var conn net.Conn
	if ns.WithNetNSPath(netns, func(ns.NetNS) (err error) {
		conn, err = net.DialTimeout("tcp", address, time.Second)
		return err
	}) != nil {
		return ""
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	response, _ := io.ReadAll(conn)
	return string(response)
}
