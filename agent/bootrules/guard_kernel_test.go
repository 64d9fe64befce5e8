//go:build kernel

package bootrules

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// testNode is a network namespace in which 192.0.2.4 is routed into the mesh, and the rest of the subnets is not.
type testNode struct {
	t  *testing.T
	ns netns.NsHandle
}

func newTestNode(t *testing.T) testNode {
	n := testNode{t, kithtest.NewNamespace(t)}
	n.run(`link add eth0 up type veth peer name kith0
link set kith0 up
address add 192.0.2.1/24 dev eth0
address add 192.0.2.100/24 dev eth0
address add 2001:db8::1/64 dev eth0 nodad
route add 192.0.2.4 dev kith0
`, "ip", "-batch", "-")
	return n
}

func (n testNode) run(stdin, program string, args ...string) {
	n.t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), n.t.Output()
	var err error
	kithtest.InNamespace(n.t, n.ns, func() { err = cmd.Run() })
	must(n.t, err)
}

func (n testNode) load(script string) {
	program := os.Getenv("KITH_NFT")
	if program == "" || program == withoutNft {
		program = "nft"
	}
	n.run(script, program, "-f", "-")
}

// withoutNft is the value of KITH_NFT with which boot finds no nft.
const withoutNft = "none"

// boot loads saved rules as kith-cni does, before the mesh has its device.
func (n testNode) boot(script string) (outcome bootload.Outcome) {
	n.t.Helper()
	node := bootload.Loader{RulesPath: filepath.Join(n.t.TempDir(), rulesFile), RunDir: n.t.TempDir()}
	must(n.t, updateFile(node.RulesPath, script))
	n.ip("link set kith0 down\nlink set kith0 name absent")
	var err error
	kithtest.InNamespace(n.t, n.ns, func() {
		outcome, err = node.Load(func() (string, error) { return exec.LookPath(cmp.Or(os.Getenv("KITH_NFT"), "nft")) })
	})
	must(n.t, err)
	n.ip("link set absent name kith0\nlink set kith0 up\nroute add 192.0.2.4 dev kith0")
	return outcome
}

func udpNetwork(ip netip.Addr) string {
	if ip.Is4() {
		return "udp4"
	}
	return "udp6"
}

// sends reports whether a datagram of text leaves.
func (n testNode) sends(from, to string) bool { return n.sendsPayload(from, to, "cleartext") }

// sendsPayload reports whether a datagram leaves. The kernel returns EPERM for one that the output hook drops.
func (n testNode) sendsPayload(from, to, payload string) bool {
	var conn net.PacketConn
	var err error
	kithtest.InNamespace(n.t, n.ns, func() { conn, err = net.ListenPacket(udpNetwork(netip.MustParseAddrPort(to).Addr()), from) })
	must(n.t, err)
	defer conn.Close()
	if _, err = conn.WriteTo([]byte(payload), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to))); !errors.Is(err, syscall.EPERM) {
		must(n.t, err)
	}
	return err == nil
}

// sendsFromSSHPort reports whether a TCP segment from port 22 to a host's port 9 leaves.
func (n testNode) sendsFromSSHPort(to string, flags byte) bool {
	var conn net.Conn
	var err error
	kithtest.InNamespace(n.t, n.ns, func() { conn, err = net.Dial("ip4:tcp", to) })
	must(n.t, err)
	defer conn.Close()
	const headerWords = 5
	header := [4 * headerWords]byte{1: 22, 3: 9, 12: headerWords << 4, 13: flags}
	_, err = conn.Write(header[:])
	if !errors.Is(err, syscall.EPERM) {
		must(n.t, err)
	}
	return err == nil
}

func (n testNode) startReconciler(runDir string) *testReconciler {
	r := newTestReconciler(n.t)
	r.RunDir, r.guardGone = runDir, false
	r.nftOptions = []nft.Option{{NamespaceFD: int(n.ns)}}
	r.IsTranslated = func(client, dialed netip.AddrPort) bool { // the caller is in the namespace
		entry, _, err := kernel.Table{}.FindTCP(client, dialed)
		must(n.t, err)
		return entry.RedirectedFrom.IsValid()
	}
	return r
}

func (n testNode) expect(r *testReconciler, want string) {
	n.t.Helper()
	r.reconcile(n.t.Context())
	if got := fmt.Sprint(r.Coverage(), " sends=", n.sends("192.0.2.1:9", "192.0.2.2:53")); got != want {
		n.t.Errorf("got %s, want %s", got, want)
	}
}

func TestBootGuardDropsOnlyUnencryptedTrafficToPeers(t *testing.T) {
	n := newTestNode(t)
	n.load(guardScript(TunnelTraffic{Pods: defaultPodGuard(), Nodes: compile.TunneledNodeTraffic{
		Addresses: kithtest.Addrs("192.0.2.2", "192.0.2.3", "192.0.2.4", "2001:db8::2"), SameSite: kithtest.Addrs("192.0.2.2", "2001:db8::2"),
		ExemptPorts: []compile.ProtocolPort{{Protocol: 17, Port: 51820}, {Protocol: 6, Port: 22}}, SiteExemptPorts: []compile.ProtocolPort{{Protocol: 17, Port: 7950}},
		ExemptSources: kithtest.Prefixes("192.0.2.100/32", "2001:db8:1::/64"),
	}}, guardLifetime))
	n.load("table ip proxy { chain output { type nat hook output priority -100; ip daddr 192.0.2.50 dnat to 192.0.2.2; }; }")
	for _, tt := range []struct {
		name, from, to string
		want           bool
	}{
		{"peer", "192.0.2.1:9", "192.0.2.2:53", false},
		{"peer over IPv6", "[2001:db8::1]:9", "[2001:db8::2]:53", false},
		{"Service with a backend on a peer", "192.0.2.1:9", "192.0.2.50:53", false},
		{"port that is exempt for TCP only", "192.0.2.1:9", "192.0.2.2:22", false},
		{"gossip to another site", "192.0.2.1:9", "192.0.2.3:7950", false},
		{"gossip", "192.0.2.1:9", "192.0.2.2:7950", true},
		{"gossip over IPv6", "[2001:db8::1]:9", "[2001:db8::2]:7950", true},
		{"WireGuard", "192.0.2.1:9", "192.0.2.3:51820", true},
		{"client with WireGuard's port", "192.0.2.1:51820", "192.0.2.3:9", false},
		{"client with the gossip port", "192.0.2.1:7950", "192.0.2.2:9", false},
		{"tunnel", "192.0.2.1:9", "192.0.2.4:53", true},
		{"virtual IP", "192.0.2.100:9", "192.0.2.2:53", true},
		{"other host", "192.0.2.1:9", "192.0.2.9:53", true},
	} {
		if got := n.sends(tt.from, tt.to); got != tt.want {
			t.Errorf("%s: got sent %t, want %t", tt.name, got, tt.want)
		}
	}
	for _, messageType := range []string{"\x01", "\x02", "\x03", "\x04"} {
		if !n.sendsPayload("192.0.2.1:51820", "192.0.2.3:9", messageType+"\x00\x00\x00data") {
			t.Errorf("the WireGuard message %q to a NAT's port was dropped", messageType)
		}
	}
	if n.sendsPayload("192.0.2.1:51820", "192.0.2.3:123", "\x23\x00\x00\x00data") {
		t.Error("an NTP request from WireGuard's port was sent")
	}
	const syn, rst, ack = 0x02, 0x04, 0x10
	for flags, want := range map[byte]bool{syn: false, syn | ack: true, ack: true, rst: true} {
		if got := n.sendsFromSSHPort("192.0.2.2", flags); got != want {
			t.Errorf("TCP flags %#x from an exempt port: got sent %t, want %t", flags, got, want)
		}
	}
}

func TestOldNftToolLoadsBootGuard(t *testing.T) {
	old := os.Getenv("KITH_OLD_NFT")
	if old == "" {
		t.Skip("NOT CHECKED here: set KITH_OLD_NFT to the path of nft 0.9.8")
	}
	t.Setenv("KITH_NFT", old)
	TestBootGuardDropsOnlyUnencryptedTrafficToPeers(t)
	TestBootGuardPassesPodTrafficOnlyOnRoutesThatAreMeantForIt(t)
	TestBootGuardLeavesOnlyUnmigratedNodesToThePreviousPlugin(t)
	TestPodGuardStaysUntilTheAgentEnforces(t)
	TestPodGuardExpiresAndIsReported(t)
}

// The release 6f7a5da8 saves the same guard as 0dbba369. The file of 426e4e5e also has a node firewall.
func TestGuardsOfEarlierReleasesAreLoadedAndReplaced(t *testing.T) {
	for _, release := range []string{"46d732a5", "0dbba369", "639240e9", "426e4e5e"} {
		n, saved := newRebootedNode(t, PodTraffic{}), bootload.ReadFile("testdata/"+release+".nft")
		n.load(saved)
		r := n.startReconciler(t.TempDir())
		must(t, updateFile(r.path(), saved))
		r.guard, r.firewall = nil, nil
		n.expect(r, "Covered sends=false")
		r.expectSaved(t, saved)
		r.guard = &TunnelTraffic{Pods: defaultPodGuard()}
		n.expect(r, "Covered sends=true")
		n.load(bootload.ReadFile(r.path()))
		n.expectToPods(2, "dropped")
	}
}

func TestPodGuardOfReleaseIsLoadedWithoutNft(t *testing.T) {
	t.Setenv("KITH_NFT", withoutNft)
	n := newRoutedNode(t)
	n.expectToPods(2, "sent")
	const want = "only the guard for pods was loaded"
	if got := n.boot(bootload.ReadFile("testdata/426e4e5e.nft")); !strings.HasPrefix(string(got), want) {
		t.Errorf("got the outcome %q, want %q", got, want)
	}
	n.expectToPods(2, "dropped")
}

func TestBootGuardStaysUntilTheAgentGuardsThePeers(t *testing.T) {
	n, runDir := newTestNode(t), t.TempDir()
	r := n.startReconciler(runDir)
	n.expect(r, "NotCovered sends=true")
	n.load(bootload.ReadFile(r.path()))

	r = n.startReconciler(runDir)
	guard := r.guard
	r.guard = nil
	n.expect(r, "Covered sends=false")
	r.guard = guard
	n.expect(r, "Covered sends=false")
	n.load("table inet kith { set " + ruleset.SetTunneled4 + " { type ipv4_addr; elements = { 192.0.2.2 }; }; }")
	n.expect(r, "Covered sends=true")
	n.expect(n.startReconciler(runDir), "Covered sends=true")

	must(t, updateFile(runDir+"/"+BootCoverageFile, "an earlier boot\n"+string(agentapi.BootCovered)))
	n.expect(n.startReconciler(runDir), "NotCovered sends=true")
}

func TestBootGuardExpiresAndIsReported(t *testing.T) {
	n := newTestNode(t)
	r := n.startReconciler(t.TempDir())
	n.load(guardScript(TunnelTraffic{}, time.Second))
	n.expect(r, "Covered sends=true")
	n.load(guardScript(*r.guard, time.Second))
	kithtest.Eventually(t, "the guard expires", func() bool { return n.sends("192.0.2.1:9", "192.0.2.2:53") })
	n.expect(r, "GuardExpired sends=true")
}
