//go:build kernel

package wireguard_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/overlay/wireguard"
)

// testTimeout is long enough for an emulated machine, where a handshake takes seconds.
const testTimeout = 60 * time.Second

// testNetwork is a set of nodes connected by a bridge that serves as the underlay. It uses anonymous network
// namespaces, which disappear when the test ends.
type testNetwork struct {
	tb     testing.TB
	mode   wireguard.Mode
	bridge *netnsThread
	nodes  []*testNode
	mtu    int
}

// netnsThread runs functions on an OS thread in its own network namespace.
type netnsThread struct {
	work    chan func()
	netnsFD int
}

func newNetnsThread(tb testing.TB) *netnsThread {
	tb.Helper()
	t := &netnsThread{work: make(chan func())}
	ready := make(chan error)
	go func() {
		// Never unlock the thread, so that it exits instead of being reused by other goroutines while in this
		// namespace.
		runtime.LockOSThread()
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			err = kithtest.ResetInheritedSysctls()
		}
		if err == nil {
			t.netnsFD, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		}
		ready <- err
		for f := range t.work {
			f()
		}
	}()
	if err := <-ready; err != nil {
		tb.Fatalf("make network namespace: %v", err)
	}
	tb.Cleanup(func() {
		close(t.work)
		unix.Close(t.netnsFD)
	})
	t.do(func() { linkUp(tb, "lo") })
	return t
}

// do runs f in the namespace and waits for it.
func (t *netnsThread) do(f func()) {
	done := make(chan struct{})
	t.work <- func() {
		defer close(done)
		f()
	}
	<-done
}

func linkUp(tb testing.TB, name string) {
	tb.Helper()
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		tb.Errorf("set %s up: %v", name, err)
	}
}

func newTestNetwork(tb testing.TB, underlayMTU int) *testNetwork {
	tb.Helper()
	l := &testNetwork{tb: tb, mode: modeFromEnv(tb), bridge: newNetnsThread(tb), mtu: underlayMTU}
	l.bridge.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU = "underlay", underlayMTU
		if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
			tb.Errorf("make bridge: %v", err)
		}
		linkUp(tb, "underlay")
	})
	return l
}

// requireMode skips the test unless it runs with the given WireGuard implementation. The test plan has a stage for each
// implementation.
func (tn *testNetwork) requireMode(mode wireguard.Mode) {
	tn.tb.Helper()
	if tn.mode != mode {
		tn.tb.Skipf("NOT CHECKED here: what only %s WireGuard has; set KITH_WIREGUARD=%s", mode, mode)
	}
}

// modeFromEnv returns the mode set in KITH_WIREGUARD, and probes the kernel if that is auto or unset.
func modeFromEnv(tb testing.TB) wireguard.Mode {
	tb.Helper()
	mode, err := wireguard.ParseMode(os.Getenv("KITH_WIREGUARD"))
	if err == nil && mode == wireguard.Auto {
		mode, err = wireguard.DetectMode()
	}
	if err != nil {
		tb.Fatal(err)
	}
	return mode
}

// testNode is one machine of a testNetwork, with the Device that its agent would use.
type testNode struct {
	*netnsThread
	network *testNetwork
	object  overlay.Node
	claim   claim.Claim
	keys    *wireguard.Keyring
	devices [claim.Lanes]string
	paths   map[string]overlay.Path
	routing *overlay.Routing
	dev     *wireguard.Device
	process *exec.Cmd
	prober  *probe.Prober // nil if paths are not probed
}

// addNode adds a node with the underlay address 172.31.0.N or fd00:31::N.
func (tn *testNetwork) addNode(family overlay.Family) *testNode {
	tn.tb.Helper()
	keys, err := wireguard.LoadKeys(disk.Dir(tn.tb.TempDir()).File(wireguard.KeyFile))
	if err != nil {
		tn.tb.Fatal(err)
	}
	number := len(tn.nodes) + 1
	n := &testNode{netnsThread: newNetnsThread(tn.tb), network: tn, keys: keys, paths: map[string]overlay.Path{}}
	// Use random device names, because the control sockets of all namespaces share one directory.
	n.setDeviceNames(fmt.Sprintf("kt%08x", rand.Uint32()))
	n.object = overlay.Node{
		Name: fmt.Sprintf("node%d", number),
		PodCIDRs: []netip.Prefix{
			netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", number)),
			netip.MustParsePrefix(fmt.Sprintf("fd00:244:0:%d::/64", number)),
		},
		InternalIPs: []netip.Addr{underlayAddr(family, number)},
	}
	n.updateClaim()
	tn.nodes = append(tn.nodes, n)
	tn.connectToBridge(n, number)
	n.do(func() {
		for _, cidr := range n.object.PodCIDRs {
			addAddr(tn.tb, "lo", netip.PrefixFrom(podAddr(cidr), podAddr(cidr).BitLen()))
		}
	})
	n.startWireGuardGo()
	n.openDevice()
	return n
}

func (n *testNode) setDeviceNames(prefix string) {
	for i := range n.devices {
		n.devices[i] = fmt.Sprintf("%s-%d", prefix, i)
	}
}

// updateClaim copies the node's current public keys into its claim (key advertisement).
func (n *testNode) updateClaim() { n.claim.Node, n.claim.Keys = n.object.Name, n.publicKeys() }

func (n *testNode) publicKeys() [claim.Lanes]claim.Key {
	keys, _ := n.keys.Public()
	return keys
}

func underlayAddr(family overlay.Family, number int) netip.Addr {
	if family == overlay.IPv6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:31::%d", number))
	}
	return netip.MustParseAddr(fmt.Sprintf("172.31.0.%d", number))
}

// podAddr returns the IP of the simulated pod in cidr.
func podAddr(cidr netip.Prefix) netip.Addr { return overlay.MeshAddress(cidr).Next() }

// addPod returns a network namespace whose IPv4 traffic the node forwards. Call it at most once for a node.
func (n *testNode) addPod() *netnsThread {
	tb := n.network.tb
	pod := newNetnsThread(tb)
	link := netip.PrefixFrom(n.object.PodCIDRs[0].Addr(), 29)
	gateway := netipx.PrefixLastIP(link).Prev()
	n.writeSysctls("1", "ipv4/ip_forward")
	n.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = "pod"
		if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(pod.netnsFD)}); err != nil {
			tb.Errorf("make the pod's veth: %v", err)
		}
		linkUp(tb, "pod")
		addAddr(tb, "pod", netip.PrefixFrom(gateway, link.Bits()))
	})
	pod.do(func() {
		linkUp(tb, "eth0")
		addAddr(tb, "eth0", netip.PrefixFrom(gateway.Prev(), link.Bits()))
		if err := netlink.RouteAdd(&netlink.Route{Gw: gateway.AsSlice()}); err != nil {
			tb.Errorf("add the pod's default route: %v", err)
		}
	})
	// The node's end of the veth pair drops packets until the kernel has processed the carrier change.
	pod.do(func() {
		_, err := net.DialTimeout("tcp", netip.AddrPortFrom(gateway, 1).String(), testTimeout)
		if !errors.Is(err, unix.ECONNREFUSED) {
			tb.Errorf("connect from the pod to a closed port of its node: got %v, want a refusal", err)
		}
	})
	return pod
}

func (tn *testNetwork) connectToBridge(n *testNode, number int) {
	tn.bridge.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU = fmt.Sprintf("port%d", number), tn.mtu
		veth := &netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerMTU: uint32(tn.mtu), PeerNamespace: netlink.NsFd(n.netnsFD)}
		if err := netlink.LinkAdd(veth); err != nil {
			tn.tb.Errorf("make veth: %v", err)
			return
		}
		master, err := netlink.LinkByName("underlay")
		if err == nil {
			err = netlink.LinkSetMaster(veth, master)
		}
		if err != nil {
			tn.tb.Errorf("plug veth in: %v", err)
		}
		linkUp(tn.tb, attrs.Name)
	})
	n.do(func() {
		linkUp(tn.tb, "eth0")
		addr := n.object.InternalIPs[0]
		addAddr(tn.tb, "eth0", netip.PrefixFrom(addr, addr.BitLen()-8))
	})
}

func addAddr(tb testing.TB, device string, p netip.Prefix) {
	tb.Helper()
	link, err := netlink.LinkByName(device)
	if err == nil {
		ipNet := &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
		err = netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet, Flags: unix.IFA_F_NODAD})
	}
	if err != nil {
		tb.Errorf("add %s to %s: %v", p, device, err)
	}
}

func removeAddr(tb testing.TB, device string, a netip.Addr) {
	tb.Helper()
	link, err := netlink.LinkByName(device)
	if err == nil {
		err = netlink.AddrDel(link, &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}})
	}
	if err != nil {
		tb.Errorf("remove %s from %s: %v", a, device, err)
	}
}

// startWireGuardGo starts wireguard-go in the node's namespace, if the mode is Userspace.
func (n *testNode) startWireGuardGo() {
	if n.network.mode != wireguard.Userspace {
		return
	}
	self, err := os.Executable()
	if err != nil {
		n.network.tb.Fatal(err)
	}
	n.process = exec.Command(self)
	n.process.Env = append(os.Environ(), serveEnv+"="+n.devices[0]+","+n.devices[1])
	n.process.Stderr = os.Stderr
	n.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	n.do(func() {
		if err := n.process.Start(); err != nil {
			n.network.tb.Errorf("start wireguard-go: %v", err)
		}
	})
	process := n.process
	n.network.tb.Cleanup(func() {
		killProcess(process)
		for _, name := range n.devices {
			os.Remove(filepath.Join("/var/run/wireguard", name+".sock"))
			os.Remove(filepath.Join("/var/run/wireguard/handover", name+".sock"))
			os.Remove(filepath.Join("/var/run/wireguard/handover", name+".lock"))
		}
	})
}

func killProcess(c *exec.Cmd) {
	if c.Process != nil && c.ProcessState == nil {
		c.Process.Kill()
		c.Wait()
	}
}

// openDevice opens and watches the node's Device, as a starting agent does.
func (n *testNode) openDevice() {
	tb := n.network.tb
	n.do(func() {
		var err error
		n.dev, err = wireguard.Open(wireguard.Options{Names: n.devices, Keys: n.keys, Mode: n.network.mode, GROTimeout: wireguard.GROTimeout})
		if err != nil {
			tb.Errorf("open device: %v", err)
		}
	})
	if n.dev == nil {
		tb.FailNow()
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	dev := n.dev
	go func() {
		defer close(done)
		dev.Run(ctx)
	}()
	tb.Cleanup(func() {
		cancel()
		<-done
		dev.Close()
	})
}

// desiredMesh returns the mesh that the node should have, with the probed path MTUs applied.
func (n *testNode) desiredMesh() overlay.Mesh {
	if n.prober == nil {
		return n.computeMesh()
	}
	return n.computeMesh().ClampRouteMTUs(n.prober.MTUs(), nil)
}

// computeMesh returns the result of overlay.Compute for the node, without probed path MTUs.
func (n *testNode) computeMesh() overlay.Mesh {
	var nodes []overlay.Node
	var claims []claim.Claim
	for _, other := range n.network.nodes {
		nodes = append(nodes, other.object)
		claims = append(claims, other.claim)
	}
	mesh, problems := overlay.Compute(overlay.Local{
		Name:        n.object.Name,
		Keys:        n.publicKeys(),
		Devices:     n.devices,
		ListenPort:  51820,
		UnderlayMTU: n.network.mtu,
		Keepalive:   25 * time.Second,
		Routing:     n.routing,
	}, nodes, claims, n.paths)
	for _, p := range problems {
		n.network.tb.Logf("%s: %s", n.object.Name, p)
	}
	return mesh
}

// plan returns the steps from the node's kernel state to its desired mesh.
func (n *testNode) plan() overlay.Plan {
	n.network.tb.Helper()
	var have overlay.Mesh
	var err error
	n.do(func() { have, err = n.dev.Read(context.Background()) })
	if err != nil {
		n.network.tb.Fatalf("%s: read: %v", n.object.Name, err)
	}
	return overlay.Diff(have, n.desiredMesh())
}

// awaitDevices creates the devices, or waits until wireguard-go has created them.
func (n *testNode) awaitDevices() {
	n.network.tb.Helper()
	create := overlay.Plan{Steps: []overlay.Step{overlay.CreateDevice{}, overlay.CreateDevice{LaneRef: overlay.LaneRef{Lane: 1}}}}
	var err error
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		n.do(func() { err = n.dev.Apply(context.Background(), create) })
		if err == nil {
			return
		}
	}
	n.network.tb.Fatalf("%s: no device: %v", n.object.Name, err)
}

// reconcile applies plans until the plan is empty.
func (n *testNode) reconcile() {
	n.network.tb.Helper()
	var err error
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		plan := n.plan()
		if plan.Empty() {
			return
		}
		n.do(func() { err = n.dev.Apply(context.Background(), plan) })
	}
	n.network.tb.Fatalf("%s: the plan never became empty; last error %v, remaining steps:\n%s", n.object.Name, err, n.plan())
}

func (tn *testNetwork) reconcile() {
	tn.tb.Helper()
	for _, n := range tn.nodes {
		n.reconcile()
	}
}
