//go:build kernel

package hostport

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/plugins/pkg/ns"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/internal/kithtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// attachPod connects a new dual-stack pod with the given host number to the calling thread's network namespace.
func attachPod(t *testing.T, id string, hostNumber int) cni.Attachment {
	t.Helper()
	request := cni.Request{Key: cni.Key{ContainerID: id, IfName: "eth0"}, Netns: kithtest.Sandbox(t), Config: cni.NetConf{Name: "kith"}}
	pod := cni.NewAttachment(request, 1420)
	pod.Addresses = kithtest.Addrs(fmt.Sprint("10.1.0.", hostNumber), fmt.Sprint("fd00::", hostNumber))
	must(t, veth.New("/proc/sys").Create(t.Context(), pod, func() error { return nil }))
	return pod
}

// runPortmap runs the portmap plugin with the configuration that kith-cni passes for a pod that maps host port 8080 to
// its port 80.
func runPortmap(t *testing.T, portmap, command string, pod cni.Attachment) {
	t.Helper()
	conf, err := cni.ParseConf([]byte(`{"cniVersion":"1.1.0","name":"kith","type":"kith-cni",
		"runtimeConfig":{"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}]}}`))
	must(t, err)
	stdin, err := conf.DelegateConf(conf.Delegates[0], cni.Result(pod, nil))
	must(t, err)
	args := &invoke.Args{Command: command, ContainerID: pod.ContainerID, NetNS: pod.Netns, IfName: pod.IfName, Path: filepath.Dir(portmap)}
	must(t, invoke.ExecPluginWithoutResult(t.Context(), portmap, stdin, args, nil))
}

// TestHostPortsAreRestoredAfterRulesetFlush checks Sync against each backend of the real portmap plugin.
func TestHostPortsAreRestoredAfterRulesetFlush(t *testing.T) {
	portmap := filepath.Join(t.TempDir(), cni.Portmap)
	runCommand(t, "go", "build", "-o", portmap, "github.com/containernetworking/plugins/plugins/meta/portmap")
	for _, backend := range []struct {
		name     string
		programs map[string]string // portmap uses iptables if it finds it, and otherwise nft
		flush    string
	}{
		{"nft", map[string]string{}, "nft flush ruleset"},
		{"iptables-nft", map[string]string{"iptables": "iptables-nft", "ip6tables": "ip6tables-nft"}, "nft flush ruleset"},
		{"iptables-legacy", map[string]string{"iptables": "iptables-legacy", "ip6tables": "ip6tables-legacy"}, "iptables -w -t nat -F; ip6tables -w -t nat -F"},
	} {
		t.Run(backend.name, func(t *testing.T) {
			if backend.name == "iptables-legacy" {
				kithtest.RequireLegacyIPTables(t)
			}
			dir := t.TempDir()
			maps.Copy(backend.programs, map[string]string{"nft": "nft", "ip": "ip", "sh": "sh"})
			for name, program := range backend.programs {
				path, err := exec.LookPath(program)
				must(t, errors.Join(err, os.Symlink(path, filepath.Join(dir, name))))
			}
			t.Setenv("PATH", dir)
			kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
				runCommand(t, "sh", "-ec", "ip link set lo up; ip addr add 192.0.2.1/32 dev lo; ip addr add 2001:db8::1/128 dev lo")
				links := veth.New("/proc/sys")
				must(t, errors.Join(links.EnableIPv4Forwarding(), links.EnableIPv6Forwarding()))
				flushAndRestore(t, portmap, backend.flush, attachPod(t, "client", 2).Netns, attachPod(t, "server", 3))
			})
		})
	}
}

// flushAndRestore gives pod a host port, runs the script flush, restores the ports, and checks that they work. client is
// the path of the network namespace to connect from. Finally it deletes the pod.
func flushAndRestore(t *testing.T, portmap, flush, client string, pod cni.Attachment) {
	runPortmap(t, portmap, "ADD", pod)
	podIPs := pod.Addresses
	var tcp4, tcp6 net.Listener
	var udp net.PacketConn
	must(t, ns.WithNetNSPath(pod.Netns, func(ns.NetNS) error {
		var errs [3]error
		tcp4, errs[0] = net.Listen("tcp4", ":80")
		tcp6, errs[1] = net.Listen("tcp6", ":80")
		udp, errs[2] = net.ListenPacket("udp4", ":80")
		return errors.Join(errs[:]...)
	}))
	defer tcp4.Close()
	defer tcp6.Close()
	defer udp.Close()
	var forwards []localpod.PortForward
	forward := func(ip netip.Addr, p cni.HostPort) {
		p.ContainerPort = 80
		forwards = append(forwards, localpod.PortForward{HostPort: p, Network: "kith", ContainerID: "server", PodIP: ip})
	}
	for port := range uint16(100) {
		forward(podIPs[port%2], cni.HostPort{Protocol: "tcp", Port: 8080 + port/2})
	}
	forward(podIPs[0], cni.HostPort{Protocol: "udp", Port: 8080})
	forward(podIPs[0], cni.HostPort{Protocol: "tcp", Port: 9090, HostIP: netip.MustParseAddr("127.0.0.1")})
	sync := func(when string, want int) (needsPolling bool) {
		got, needsPolling, err := Sync(forwards)
		if got != want || err != nil {
			t.Fatalf("%s: restored %d host ports, want %d: %v", when, got, want, err)
		}
		return needsPolling
	}
	dial := func(from, network, to string) (conn net.Conn, err error) {
		err = ns.WithNetNSPath(from, func(ns.NetNS) error { conn, err = net.DialTimeout(network, to, 20*time.Second); return err })
		if err == nil {
			t.Cleanup(func() { conn.Close() })
		}
		return conn, err
	}
	needsPolling := sync("with portmap's rules", 0)
	if want := strings.HasPrefix(flush, "iptables"); needsPolling != want {
		t.Errorf("got needsPolling %t, want %t", needsPolling, want)
	}

	runCommand(t, "sh", "-ec", flush)
	// On a real node, the agent first restores Kith's main table, whose rules keep the kernel's conntrack and NAT hooks
	// active. Add a dummy table t for the same effect.
	runCommand(t, "nft", "add table ip t; add chain ip t c { type nat hook postrouting priority 0; }; add rule ip t c oifname none masquerade")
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
		{pod.Netns, "192.0.2.1:8080"}, {pod.Netns, "[2001:db8::1]:8080"},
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

	runPortmap(t, portmap, "DEL", pod)
	must(t, veth.New("/proc/sys").Delete(t.Context(), pod.HostInterface))
	forwards = nil
	sync("after DEL", 0)
	if tables := runCommand(t, "nft", "list", "tables"); strings.Contains(tables, "kith") {
		t.Errorf("left after DEL:\n%s", tables)
	}
}
