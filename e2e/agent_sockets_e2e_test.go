//go:build e2e

package e2e

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/cluster"
)

// TestAgentListensOnlyOnExpectedSockets checks that the agent and wireguard-go listen only on:
//   - the node IP, for gossip
//   - the node's IP inside the mesh, which is reachable only through the tunnel, for probes and pod IP announcements
//   - the WireGuard ports, unless the kernel serves them
//   - loopback, for the kubelet's probes
//   - Unix sockets in directories owned by root
//   - packet sockets bound to pod interfaces, on which the agent answers address resolution for the pods' gateway
//
// A packet socket without a protocol can only send, and is ignored.
//
//kith:ci
func TestAgentListensOnlyOnExpectedSockets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	checkListeningSockets(t, reportedWireGuard(ctx, t))
}

// checkListeningSockets checks the sockets on every node, given the WireGuard implementation in use.
func checkListeningSockets(t *testing.T, implementation string) {
	t.Helper()
	t.Logf("checking the sockets with %s WireGuard", implementation)
	for _, n := range sharedCluster.Members {
		gossip := netip.AddrPortFrom(n.Addresses[0], 7950).String()
		want := []string{"tcp " + gossip, "udp " + gossip, "tcp 127.0.0.1:7949", "unix /run/kith/agent.sock"}
		if implementation == kernelWireGuard {
			checkKernelWireGuardPorts(t, n)
		} else {
			want = append(want, "udp 0.0.0.0:51820", "udp 0.0.0.0:51821", "udp [::]:51820", "udp [::]:51821",
				"unix /var/run/wireguard/kith0.sock", "unix /var/run/wireguard/kith1.sock",
				"unix /var/run/wireguard/handover/kith0.sock", "unix /var/run/wireguard/handover/kith1.sock")
		}
		for _, text := range strings.Fields(kubectl(t.Context(), t, "get", "node", n.Name, "-o", "jsonpath={.spec.podCIDRs[*]}")) {
			cidr, err := netip.ParsePrefix(text)
			if err != nil {
				t.Fatal(err)
			}
			for _, port := range []uint16{7947, 7948} {
				want = append(want, "udp "+netip.AddrPortFrom(cidr.Addr().Next(), port).String())
			}
		}
		slices.Sort(want)
		var got []string
		// Poll, because a node that just started may not have bound all sockets yet.
		for end := time.Now().Add(time.Minute); time.Now().Before(end) && !slices.Equal(got, want); time.Sleep(time.Second) {
			got = slices.Concat(listeningSockets(t, n, "kith-agent"), listeningSockets(t, n, "kith-wireguard"))
			got = withoutPodPacketSockets(t, n, got)
			slices.Sort(got)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s listens at (-want +got):\n%s", n.Name, diff)
		}
	}
}

// checkKernelWireGuardPorts checks that the WireGuard ports are bound by sockets that belong to no process.
func checkKernelWireGuardPorts(t *testing.T, n cluster.Node) {
	t.Helper()
	sockets := runOnNode(t, n.Name, "ss", "--no-header", "--listening", "--udp", "--numeric", "--processes", "sport = 51820 or sport = 51821")
	if !strings.Contains(sockets, ":51820 ") || !strings.Contains(sockets, ":51821 ") || strings.Contains(sockets, "users:") {
		t.Errorf("%s: want kernel sockets on both WireGuard ports, got:\n%s", n.Name, sockets)
	}
}

// withoutPodPacketSockets returns listeners without the packet sockets that are bound to a pod's interface.
func withoutPodPacketSockets(t *testing.T, n cluster.Node, listeners []string) []string {
	t.Helper()
	links, err := sharedCluster.ExecOutput(n.Name, "ip", "-o", "link", "show", "type", "veth")
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(listeners, func(listener string) bool {
		index, ok := strings.CutPrefix(listener, "packet ")
		return ok && strings.Contains("\n"+links, "\n"+index+": kith")
	})
}

// listeningSockets returns the addresses on which a program's processes listen on a node.
func listeningSockets(t *testing.T, n cluster.Node, program string) []string {
	t.Helper()
	pids, err := sharedCluster.Processes(n.Name, program)
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, pid := range pids {
		own := socketInodes(pid)
		for _, protocol := range []string{"tcp", "tcp6", "udp", "udp6", "raw", "raw6", "packet", "unix"} {
			text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, protocol))
			if os.IsNotExist(err) {
				continue
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, line := range strings.Split(string(text), "\n")[1:] {
				if at := parseListener(protocol, strings.Fields(line), own); at != "" {
					all = append(all, at)
				}
			}
		}
	}
	return all
}

// socketInodes returns the inodes of a process's sockets.
func socketInodes(pid int) map[string]bool {
	own := map[string]bool{}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, file := range files {
		target, _ := os.Readlink(file)
		if inode, ok := strings.CutPrefix(target, "socket:["); ok {
			own[strings.TrimSuffix(inode, "]")] = true
		}
	}
	return own
}

// parseListener parses a row of a socket table in /proc/net, and returns the socket's protocol and address. It returns
// "" if the socket does not listen, or if its inode is not in ownInodes.
func parseListener(protocol string, field []string, ownInodes map[string]bool) string {
	const listens, unconnected, acceptsConnections, noProtocol = "0A", "07", "00010000", "0000"
	switch {
	case protocol == "unix":
		if len(field) < 8 || !ownInodes[field[6]] || field[3] != acceptsConnections {
			return ""
		}
		return "unix " + field[7]
	case protocol == "packet":
		if len(field) < 9 || !ownInodes[field[8]] || field[3] == noProtocol {
			return ""
		}
		return "packet " + field[4]
	case len(field) < 10 || !ownInodes[field[9]]:
		return ""
	case strings.HasPrefix(protocol, "tcp") && field[3] != listens, strings.HasPrefix(protocol, "udp") && field[3] != unconnected:
		return ""
	}
	return strings.TrimSuffix(protocol, "6") + " " + parseProcNetAddr(field[1])
}

// parseProcNetAddr parses an address in /proc/net format: hexadecimal 32-bit words in host byte order, and a port.
func parseProcNetAddr(text string) string {
	host, port, _ := strings.Cut(text, ":")
	raw, _ := hex.DecodeString(host)
	for i := 0; i+4 <= len(raw); i += 4 {
		binary.NativeEndian.PutUint32(raw[i:], binary.BigEndian.Uint32(raw[i:]))
	}
	addr, _ := netip.AddrFromSlice(raw)
	var number uint16
	fmt.Sscanf(port, "%X", &number)
	return netip.AddrPortFrom(addr, number).String()
}
