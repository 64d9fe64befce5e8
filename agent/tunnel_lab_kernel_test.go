//go:build kernel

package agent

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	tunnelUnderlayMTU = 1500
	tunnelTimeout     = 60 * time.Second
)

// tunnelLab is two nodes joined by a veth pair (the underlay link), each with one dual-stack pod. Its network
// namespaces are unnamed, so they disappear with the test.
type tunnelLab struct {
	testing.TB
	mode   wireguard.Mode
	family int // IP family of the underlay: 0 for IPv4, 1 for IPv6
	nodes  [2]*tunnelNode

	wireGuardBinary string // path of kith-wireguard, once it is built
}

// testNetns runs functions on a thread in its own network namespace.
type testNetns struct {
	funcQueue chan func()
	path      string
	fd        int
}

// tunnelNode is one node of a tunnelLab, with the state that its agent would hold, and its pod.
type tunnelNode struct {
	*testNetns
	apiNode      overlay.Node
	keys         *wireguard.Keyring
	device       *wireguard.Device
	mesh         overlay.Mesh
	deviceNames  [claim.Lanes]string // temporary names of the WireGuard devices, used until renameDevices
	wireGuardPID int                 // process ID of wireguard-go; 0 with kernel WireGuard
	table        *nft.Table
	pod          *testNetns
	attachment   cni.Attachment
}

func newTestNetns(b testing.TB) *testNetns {
	b.Helper()
	p := &testNetns{funcQueue: make(chan func())}
	ready := make(chan error)
	go func() {
		// The thread is never unlocked, so it exits together with its namespace.
		runtime.LockOSThread()
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			err = kithtest.ResetInheritedSysctls()
		}
		if err == nil {
			p.path = fmt.Sprintf("/proc/%d/task/%d/ns/net", os.Getpid(), unix.Gettid())
			p.fd, err = unix.Open(p.path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		}
		ready <- err
		for f := range p.funcQueue {
			f()
		}
	}()
	mustDo(b, "make a network namespace, which needs root", <-ready)
	b.Cleanup(func() {
		close(p.funcQueue)
		unix.Close(p.fd)
	})
	return p
}

// do runs f in the namespace and waits for it.
func (n *testNetns) do(f func() error) error {
	done := make(chan error)
	n.funcQueue <- func() { done <- f() }
	return <-done
}

func mustDo(b testing.TB, what string, err error) {
	b.Helper()
	if err != nil {
		b.Fatalf("%s: %v", what, err)
	}
}

// newTunnelLab sets up both nodes over an IPv4 underlay as their agents would, with the mesh, pods and empty nftables
// tables.
func newTunnelLab(b testing.TB, mode wireguard.Mode) *tunnelLab {
	b.Helper()
	return newTunnelLabOver(b, mode, 0)
}

// newTunnelLabOver is like newTunnelLab, with an underlay of IPv4 (family 0) or IPv6 (family 1).
func newTunnelLabOver(b testing.TB, mode wireguard.Mode, family int) *tunnelLab {
	b.Helper()
	t := &tunnelLab{TB: b, mode: mode, family: family}
	for i := range t.nodes {
		t.nodes[i] = t.newNode(i + 1)
	}
	t.connectUnderlay()
	for _, n := range t.nodes {
		if mode == wireguard.Userspace {
			t.startWireGuardGo(n)
		}
		t.joinMesh(n)
		mustDo(b, "attach pod", n.do(func() error {
			return veth.New("/proc/sys").Create(b.Context(), n.attachment, func() error { return nil })
		}))
	}
	return t
}

func (t *tunnelLab) newNode(number int) *tunnelNode {
	t.Helper()
	n := &tunnelNode{testNetns: newTestNetns(t.TB), pod: newTestNetns(t.TB), deviceNames: compile.Devices}
	if t.mode == wireguard.Userspace {
		// wireguard-go names its control sockets after the devices, in a directory that both nodes share. So the
		// devices start with unique names and are renamed later.
		for i := range n.deviceNames {
			n.deviceNames[i] = fmt.Sprintf("kt%08x", rand.Uint32())
		}
	}
	var err error
	n.keys, err = wireguard.LoadKeys(disk.Dir(t.TempDir()).File(wireguard.KeyFile))
	mustDo(t.TB, "make keys", err)
	n.apiNode = overlay.Node{
		Name:        fmt.Sprintf("node%d", number),
		PodCIDRs:    kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", number), fmt.Sprintf("fd00:244:%d::/64", number)),
		InternalIPs: underlayAddrs(number)[t.family:][:1], Addresses: underlayAddrs(number)[t.family:][:1],
	}
	n.attachment = cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: "pod-" + n.apiNode.Name, IfName: "eth0"}, Netns: n.pod.path,
		Pod: cni.Pod{Namespace: tunnelPodNamespace, Name: n.apiNode.Name, UID: n.apiNode.Name}, Config: cni.NetConf{Name: "kith"},
	}, tunnelUnderlayMTU-60)
	for _, cidr := range n.apiNode.PodCIDRs {
		n.attachment.Addresses = append(n.attachment.Addresses, overlay.MeshAddress(cidr).Next())
	}
	mustDo(t.TB, "forward", n.do(veth.New("/proc/sys").EnableIPv4Forwarding))
	mustDo(t.TB, "forward", n.do(veth.New("/proc/sys").EnableIPv6Forwarding))
	n.table, err = nft.Open(nft.Option{NamespaceFD: n.fd})
	mustDo(t.TB, "open table", err)
	t.Cleanup(func() { n.table.Close() })
	return n
}

func (t *tunnelLab) connectUnderlay() {
	t.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU = "eth0", tunnelUnderlayMTU
	pair := &netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerMTU: tunnelUnderlayMTU, PeerNamespace: netlink.NsFd(t.nodes[1].fd)}
	mustDo(t.TB, "create the underlay link", t.nodes[0].do(func() error { return netlink.LinkAdd(pair) }))
	for number, n := range t.nodes {
		mustDo(t.TB, "configure the underlay link", n.do(func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			for i, addr := range underlayAddrs(number + 1) {
				address := ipNet(netip.PrefixFrom(addr, []int{24, 64}[i]))
				if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: address, Flags: []int{0, unix.IFA_F_NODAD}[i]}); err != nil {
					return err
				}
			}
			return netlink.LinkSetUp(link)
		}))
	}
}

// underlayAddrs returns a node's IPv4 and IPv6 addresses on the underlay link.
func underlayAddrs(number int) []netip.Addr {
	return kithtest.Addrs(fmt.Sprintf("172.31.0.%d", number), fmt.Sprintf("fd00:31::%d", number))
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// startWireGuardGo builds kith-wireguard as for the image, and runs it in the node's namespace.
func (t *tunnelLab) startWireGuardGo(n *tunnelNode) {
	t.Helper()
	if t.wireGuardBinary == "" {
		t.wireGuardBinary = filepath.Join(t.TempDir(), "kith-wireguard")
		build := exec.Command("go", "build", "-o", t.wireGuardBinary, "github.com/kithnet/kith/cmd/kith-wireguard")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("build kith-wireguard: %v: %s", err, out)
		}
	}
	cmd := exec.Command(t.wireGuardBinary, "-devices", n.deviceNames[0]+","+n.deviceNames[1], "-carry")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	mustDo(t.TB, "start kith-wireguard", n.do(cmd.Start))
	n.wireGuardPID = cmd.Process.Pid
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		for _, name := range n.deviceNames {
			os.Remove(filepath.Join("/var/run/wireguard", name+".sock"))
		}
	})
}

// joinMesh configures the node's WireGuard devices until they match the computed mesh, and then gives the devices their
// real names.
func (t *tunnelLab) joinMesh(n *tunnelNode) {
	t.Helper()
	mustDo(t.TB, "open device", n.do(func() (err error) {
		n.device, err = wireguard.Open(wireguard.Options{Names: n.deviceNames, Keys: n.keys, Mode: t.mode})
		return err
	}))
	t.Cleanup(func() { n.device.Close() })
	keys, _ := n.keys.Public()
	want, problems := overlay.Compute(overlay.Local{
		Name: n.apiNode.Name, Keys: keys, Devices: n.deviceNames, ListenPort: 51820,
		UnderlayMTU: tunnelUnderlayMTU, Keepalive: peerKeepalive,
	}, []overlay.Node{t.nodes[0].apiNode, t.nodes[1].apiNode}, []claim.Claim{t.nodes[0].claim(), t.nodes[1].claim()}, nil)
	if len(problems) > 0 {
		t.Fatalf("mesh of %s: %v", n.apiNode.Name, problems)
	}
	n.mesh = want
	var err error
	for end := time.Now().Add(tunnelTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		var changed bool
		if changed, err = n.applyPlan(t.Context(), want); err == nil && !changed {
			t.renameDevices(n)
			return
		}
	}
	t.Fatalf("the mesh of %s does not come up: %v", n.apiNode.Name, err)
}

// claim returns the node's advertisement of its WireGuard public keys.
func (n *tunnelNode) claim() claim.Claim {
	keys, _ := n.keys.Public()
	return claim.Claim{Node: n.apiNode.Name, Keys: keys}
}

// applyPlan diffs the devices against the wanted mesh and applies the difference once. It reports whether there was a
// difference.
func (n *tunnelNode) applyPlan(ctx context.Context, want overlay.Mesh) (changed bool, err error) {
	err = n.do(func() error {
		have, err := n.device.Read(ctx)
		if err != nil {
			return err
		}
		plan := overlay.Diff(have, want)
		changed = !plan.Empty()
		return n.device.Apply(ctx, plan)
	})
	return changed, err
}

func (t *tunnelLab) renameDevices(n *tunnelNode) {
	if n.deviceNames == compile.Devices {
		return
	}
	mustDo(t.TB, "rename devices", n.do(func() error {
		for i, name := range n.deviceNames {
			link, err := netlink.LinkByName(name)
			if err != nil {
				return err
			}
			if err := netlink.LinkSetName(link, compile.Devices[i]); err != nil {
				return err
			}
		}
		return nil
	}))
}

// loadRuleset replaces the node's nftables table with want. With an empty ruleset, the table filters nothing.
func (n *tunnelNode) loadRuleset(ctx context.Context, want ruleset.Ruleset) error {
	have, err := n.table.Read(ctx)
	if err != nil {
		return err
	}
	return n.table.Apply(ctx, ruleset.Diff(have, want))
}

// wireGuardMode returns the implementation that KITH_WIREGUARD selects. By default it is the kernel's, if available.
func wireGuardMode(b testing.TB) wireguard.Mode {
	b.Helper()
	mode, err := wireguard.ParseMode(os.Getenv("KITH_WIREGUARD"))
	if err == nil && mode == wireguard.Auto {
		mode, err = wireguard.DetectMode()
	}
	mustDo(b, "select the WireGuard implementation", err)
	return mode
}

func mustParseInt(b testing.TB, text string) int64 {
	b.Helper()
	n, err := strconv.ParseInt(text, 10, 64)
	mustDo(b, "read a number", err)
	return n
}
