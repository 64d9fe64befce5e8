//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// inPodNetns runs f in a pod's network namespace, so that f can send whatever the pod could send with NET_RAW.
func (a *attackFixture) inPodNetns(pod string, f func() error) {
	a.Helper()
	p := a.pods[pod]
	root, err := sharedCluster.NodeRootDir(p.node)
	if err != nil {
		a.Fatal(err)
	}
	files, _ := filepath.Glob(filepath.Join(root, "run/netns/*"))
	for _, file := range files {
		ns, err := netns.GetFromPath(file)
		if err != nil {
			continue // the namespace was just deleted
		}
		defer ns.Close()
		if !netnsHasAddress(ns, p.address) {
			continue
		}
		if err := nsenter.Do(ns, f); err != nil {
			a.Fatalf("in %s: %v", pod, err)
		}
		return
	}
	a.Fatalf("the network namespace of %s was not found", pod)
}

func netnsHasAddress(ns netns.NsHandle, address netip.Addr) bool {
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return false
	}
	defer h.Close()
	all, _ := h.AddrList(nil, netlink.FAMILY_ALL)
	return slices.ContainsFunc(all, func(l netlink.Addr) bool { return l.IP.Equal(address.AsSlice()) })
}

// listenUDP opens a UDP socket in a pod.
func (a *attackFixture) listenUDP(pod string, port int) net.PacketConn {
	a.Helper()
	var conn net.PacketConn
	a.inPodNetns(pod, func() (err error) {
		conn, err = net.ListenPacket("udp4", netip.AddrPortFrom(a.pods[pod].address, uint16(port)).String())
		return err
	})
	a.Cleanup(func() { conn.Close() })
	return conn
}

func udpAddr(address netip.Addr, port uint16) net.Addr {
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(address, port))
}

// forgeICMPErrors checks that ICMP errors about a connection between "friend" and the server are dropped when they come
// from a third pod, or from a pod that is isolated for egress.
func (a *attackFixture) forgeICMPErrors(ctx context.Context) {
	const port = 17777
	server, friend := a.pods["server"].address, a.pods["friend"].address
	to, from := a.listenUDP("server", port), a.listenUDP("friend", port)
	exchange := func(sender, receiver net.PacketConn, address netip.Addr) {
		a.Helper()
		buffer := make([]byte, 100)
		for range 20 {
			sender.WriteTo([]byte("hello"), udpAddr(address, port))
			receiver.SetReadDeadline(time.Now().Add(3 * time.Second))
			if _, _, err := receiver.ReadFrom(buffer); err == nil {
				return
			}
		}
		a.Fatal("no UDP datagram passes between friend and server")
	}
	exchange(from, to, server)
	exchange(to, from, friend)
	for _, attack := range []struct {
		name, sender, receiver string
		source, destination    netip.Addr // addresses of the packet that the ICMP error quotes
	}{
		{"a third pod to an isolated one", "foe", "server", server, friend},
		{"an isolated pod to another", "sealed", "friend", friend, server},
	} {
		if a.icmpDelivered(attack.sender, attack.receiver, buildICMPError(attack.source, attack.destination, port)) {
			a.Errorf("a forged ICMP error from %s was delivered", attack.name)
		}
	}
	// As a positive control, an ICMP error from the server must be delivered, because the server is an endpoint of the
	// connection.
	control := false
	for end := time.Now().Add(hangTimeout); !control && time.Now().Before(end); {
		control = a.icmpDelivered("server", "friend", buildICMPError(friend, server, port))
	}
	if !control {
		a.Error("an ICMP error from an endpoint of the connection was not delivered")
	}
	exchange(from, to, server)
}

const icmpPayload = "a secret in an error"

// buildICMPError builds an ICMP "host unreachable" message that quotes a UDP datagram with icmpPayload.
func buildICMPError(source, destination netip.Addr, port uint16) []byte {
	datagram := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, port), port)
	datagram = append(binary.BigEndian.AppendUint16(datagram, uint16(8+len(icmpPayload))), 0, 0)
	datagram = append(datagram, icmpPayload...)
	header := []byte{0x45, 0, 0, 0, 0, 1, 0, 0, 63, unix.IPPROTO_UDP, 0, 0}
	header = append(append(header, source.AsSlice()...), destination.AsSlice()...)
	binary.BigEndian.PutUint16(header[2:], uint16(len(header)+len(datagram)))
	binary.BigEndian.PutUint16(header[10:], internetChecksum(header))
	message := slices.Concat([]byte{3, 1, 0, 0, 0, 0, 0, 0}, header, datagram)
	binary.BigEndian.PutUint16(message[2:], internetChecksum(message))
	return message
}

func internetChecksum(b []byte) uint16 {
	sum := uint32(0)
	for i := 0; i < len(b); i += 2 {
		sum += uint32(b[i]) << 8
		if i+1 < len(b) {
			sum += uint32(b[i+1])
		}
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// icmpDelivered sends an ICMP message from one pod to another several times, and reports whether any copy arrives.
func (a *attackFixture) icmpDelivered(sender, receiver string, message []byte) bool {
	a.Helper()
	raw := func(pod string) net.PacketConn {
		var conn net.PacketConn
		a.inPodNetns(pod, func() (err error) {
			conn, err = net.ListenPacket("ip4:icmp", a.pods[pod].address.String())
			return err
		})
		return conn
	}
	out, in := raw(sender), raw(receiver)
	defer out.Close()
	defer in.Close()
	buffer := make([]byte, 1500)
	for range 5 {
		if _, err := out.WriteTo(message, &net.IPAddr{IP: a.pods[receiver].address.AsSlice()}); err != nil {
			a.Logf("%s cannot send: %v", sender, err)
		}
		for in.SetReadDeadline(time.Now().Add(time.Second)); ; {
			n, _, err := in.ReadFrom(buffer)
			if err != nil {
				break
			}
			if bytes.Contains(buffer[:n], []byte(icmpPayload)) {
				return true
			}
		}
	}
	return false
}

// applyHugePolicies uses an account with the edit role in one namespace to create the largest policies that the API
// server accepts. Meanwhile, a policy in another namespace must take effect, a pod must start, and no agent may restart
// or use more than 1 GiB.
func (a *attackFixture) applyHugePolicies(ctx context.Context) {
	tenant := a.tenantKubeconfig(ctx)
	before := a.agentRestartCounts(ctx)
	for name, n := range map[string]int{"products": 2000, "largest": 9000} {
		if _, err := sharedCluster.Kubectl(ctx, "--kubeconfig", tenant, "-n", tenantNamespace, "create", "-f", a.writeTempFile(largePolicy(name, n))); err != nil {
			a.Fatal(err)
		}
	}
	if _, err := sharedCluster.Kubectl(ctx, "--kubeconfig", tenant, "-n", tenantNamespace, "create", "-f", a.writeTempFile(broadSelectorPolicy("boundless", 40))); err != nil {
		a.Fatal(err)
	}
	node := a.pods["server"].node
	start := time.Now()
	applyYAML(ctx, a.T, "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: server, namespace: attacks}, "+
		"spec: {podSelector: {matchLabels: {app: server}}, ingress: []}}")
	a.awaitServerReachable(ctx, "friend", "with large policies of a tenant", false)
	a.Logf("another namespace's policy took effect after %s", time.Since(start).Round(time.Millisecond))
	start = time.Now()
	applyYAML(ctx, a.T, agnhostPod(attacksNamespace, "late", node))
	if _, err := sharedCluster.Kubectl(ctx, "-n", attacksNamespace, "wait", "--for=condition=Ready", "pod/late", "--timeout="+hangTimeout.String()); err != nil {
		a.Errorf("a pod does not start with large policies of a tenant: %v", err)
	}
	a.Logf("a pod was ready after %s", time.Since(start).Round(time.Millisecond))
	a.awaitProblemsMentioning(ctx, []string{node}, tenantNamespace+"/boundless")
	pids, err := sharedCluster.Processes(node, "kith-agent")
	if err != nil || len(pids) == 0 {
		a.Fatalf("the agent of %s: %v, %v", node, pids, err)
	}
	const maxMemoryKiB = 1 << 20 // 1 GiB
	for _, pid := range pids {
		if peak := peakMemoryKiB(a.T, pid); peak > maxMemoryKiB {
			a.Errorf("the agent of %s peaked at %d KiB of memory, want at most 1 GiB", node, peak)
		} else {
			a.Logf("the agent of %s peaked at %d KiB of memory", node, peak)
		}
	}
	if after := a.agentRestartCounts(ctx); after != before {
		a.Errorf("agents have restarted: %s, before %s", after, before)
	}
	if _, err := sharedCluster.Kubectl(ctx, "-n", tenantNamespace, "delete", "networkpolicies", "--all"); err != nil {
		a.Error(err)
	}
	applyYAML(ctx, a.T, attacksPolicies)
	a.awaitServerReachable(ctx, "friend", "without large policies of a tenant", true)
}

// tenantKubeconfig returns the path of a kubeconfig for an account with the edit role in the tenant's namespace.
func (a *attackFixture) tenantKubeconfig(ctx context.Context) string {
	a.Helper()
	kubectl(ctx, a.T, "-n", tenantNamespace, "create", "serviceaccount", "tenant")
	kubectl(ctx, a.T, "-n", tenantNamespace, "create", "rolebinding", "tenant", "--clusterrole=edit", "--serviceaccount="+tenantNamespace+":tenant")
	token := kubectl(ctx, a.T, "-n", tenantNamespace, "create", "token", "tenant")
	cluster := kubectl(ctx, a.T, "config", "view", "--raw", "--minify", "-o", `jsonpath={.clusters[0].cluster}`)
	return a.writeTempFile(`{"apiVersion":"v1","kind":"Config","current-context":"c","clusters":[{"name":"c","cluster":` + cluster + `}],` +
		`"contexts":[{"name":"c","context":{"cluster":"c","user":"tenant"}}],"users":[{"name":"tenant","user":{"token":"` + token + `"}}]}`)
}

// largePolicy returns a policy with n IP blocks and n ports in one rule.
func largePolicy(name string, n int) string {
	var blocks, ports []string
	for i := range n {
		blocks = append(blocks, fmt.Sprintf(`{"ipBlock":{"cidr":"198.%d.%d.%d/32"}}`, 18+i>>15, i>>7&0xff, 2*i&0xff))
		ports = append(ports, fmt.Sprintf(`{"port":%d}`, 2*i+1))
	}
	return `{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":"` + name + `"},"spec":{"podSelector":{},` +
		`"ingress":[{"from":[` + strings.Join(blocks, ",") + `],"ports":[` + strings.Join(ports, ",") + `]}]}}`
}

// broadSelectorPolicy returns a policy with n peer selectors, each of which can match nearly all pods. A large n makes
// the policy exceed Kith's per-policy size limit.
func broadSelectorPolicy(name string, n int) string {
	var peers []string
	for i := range n {
		peers = append(peers, fmt.Sprintf(`{"namespaceSelector":{},"podSelector":{"matchExpressions":[{"key":"no%d","operator":"DoesNotExist"}]}}`, i))
	}
	return `{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":"` + name + `"},"spec":{"podSelector":{},` +
		`"ingress":[{"from":[` + strings.Join(peers, ",") + `]}]}}`
}

func (a *attackFixture) agentRestartCounts(ctx context.Context) string {
	return kubectl(ctx, a.T, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[*].restartCount} {end}`)
}

// peakMemoryKiB returns the peak resident set size of a process.
func peakMemoryKiB(t *testing.T, pid int) (peak int) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	_, after, _ := strings.Cut(string(text), "VmHWM:")
	if _, err := fmt.Sscan(after, &peak); err != nil {
		t.Fatalf("memory of process %d: %v", pid, err)
	}
	return peak
}
