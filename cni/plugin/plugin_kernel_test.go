//go:build kernel

package plugin

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestAddCheckDelWorkAcrossAgentRestart(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	ctx := context.Background()
	netns := []string{kithtest.Sandbox(t), kithtest.Sandbox(t)}
	a, b := n.addPod(t, "aaa", netns[0]), n.addPod(t, "bbb", netns[1])
	for _, addr := range []string{"10.1.0.3", "fd00::3"} {
		runCommand(t, "ping", "-c1", "-W20", addr)
		runInNetns(t, netns[0], "ping", "-c1", "-W20", addr)
	}
	for _, conf := range []*libcni.RuntimeConf{a, b} {
		if err := n.runtime.CheckNetworkList(ctx, n.confList, conf); err != nil {
			t.Errorf("CHECK %s: %v", conf.ContainerID, err)
		}
	}
	if _, err := n.runtime.AddNetworkList(ctx, n.confList, a); cniErrorCode(t, err) != types.ErrInvalidEnvironmentVariables {
		t.Errorf("second ADD: %v", err)
	}
	n.stopAgent(t, syscall.SIGKILL)
	runCommand(t, "ping", "-c1", "-W20", "10.1.0.2")
	n.startAgent(t)
	if err := n.runtime.CheckNetworkList(ctx, n.confList, a); err != nil {
		t.Errorf("CHECK after a restart: %v", err)
	}
	runInNetns(t, netns[0], "ip", "route", "del", "default")
	if err := n.runtime.CheckNetworkList(ctx, n.confList, a); cniErrorCode(t, err) != 100 {
		t.Errorf("CHECK of an attachment without route: %v", err)
	}
	for range 2 {
		for _, conf := range []*libcni.RuntimeConf{a, b} {
			if err := n.runtime.DelNetworkList(ctx, n.confList, conf); err != nil {
				t.Errorf("DEL: %v", err)
			}
		}
	}
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

func TestGCRemovesOnlyStaleAttachments(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	n.addPod(t, "aaa", kithtest.Sandbox(t))
	n.addPod(t, "bbb", kithtest.Sandbox(t))
	runCommand(t, "ip", "link", "add", "kith-0123456789", "type", "veth", "peer", "nobody")
	// Use an empty runtime cache, so that only the plugin knows about the stale attachment.
	n.runtime = libcni.NewCNIConfigWithCacheDir(n.runtime.Path, t.TempDir(), nil)
	args := &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: "bbb", IfName: "eth0"}}}
	for range 2 {
		if err := n.runtime.GCNetworkList(t.Context(), n.confList, args); err != nil {
			t.Fatal(err)
		}
		runCommand(t, "ping", "-c1", "-W20", "10.1.0.3")
		if out := runCommand(t, "ip", "-o", "link"); strings.Count(out, "kith-") != 1 {
			t.Error(out)
		}
	}
	must(t, n.runtime.GCNetworkList(t.Context(), n.confList, &libcni.GCArgs{}))
	runCommand(t, "ping", "-c1", "-W20", "10.1.0.3") // a GC that lists nothing spares a running sandbox
	must(t, n.runtime.GCNetworkList(t.Context(), n.confList, gcOfEveryPod()))
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

// gcOfEveryPod returns the arguments of a GC that lists only an attachment which Kith does not have.
func gcOfEveryPod() *libcni.GCArgs {
	return &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: "unknown", IfName: "eth0"}}}
}

func TestExhaustedCIDRFailsAddButNotStatus(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	var elapsed []time.Duration
	var last *libcni.RuntimeConf
	for i := range 13 {
		netns, idle := kithtest.Sandbox(t), pluginStartupTime(t)
		start := time.Now()
		last = n.addPod(t, fmt.Sprint("c", i), netns)
		elapsed = append(elapsed, time.Since(start)-4*idle)
	}
	slices.Sort(elapsed)
	// The machine may be loaded, so require only the four fastest ADDs to meet the limit, after subtracting an
	// allowance for the plugin's process startup time.
	if quick := elapsed[3]; quick > 100*time.Millisecond {
		t.Errorf("ADD took %v, want at most 100ms", quick)
	}
	t.Logf("ADD durations beyond the plugin's startup: %v", elapsed)
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); err != nil {
		t.Errorf("STATUS of a full node, which keeps its pods: %v", err)
	}
	_, err := n.runtime.AddNetworkList(t.Context(), n.confList, newRuntimeConf("more", kithtest.Sandbox(t)))
	if cniErrorCode(t, err) != types.ErrTryAgainLater || !strings.Contains(err.Error(), "10.1.0.0/28 (13 of 13 in use)") {
		t.Errorf("ADD: %v", err)
	}
	// A sandbox that ends without a DEL makes room, although no GC follows.
	runInNetns(t, last.NetNS, "ip", "link", "delete", "eth0")
	must(t, syscall.Unmount(last.NetNS, syscall.MNT_DETACH))
	n.addPod(t, "more", kithtest.Sandbox(t))
}

func TestDelIsDeferredWhileAgentIsDown(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	conf := n.addPod(t, "aaa", kithtest.Sandbox(t))
	n.stopAgent(t, syscall.SIGKILL)
	if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Error(err)
	}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, newRuntimeConf("bbb", kithtest.Sandbox(t))); cniErrorCode(t, err) != types.ErrTryAgainLater {
		t.Errorf("ADD: %v", err)
	}
	if got := cniErrorCode(t, n.runtime.GetStatusNetworkList(t.Context(), n.confList)); got != 0 {
		t.Errorf("STATUS of a node that has served: code %d", got)
	}
	n.startAgent(t)
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

func TestAddIsRolledBackOnTimeout(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := n.runtime.AddNetworkList(ctx, n.confList, newRuntimeConf("slow", kithtest.Sandbox(t))); err == nil {
		t.Error("ADD succeeded")
	}
	time.Sleep(200 * time.Millisecond)
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
	start := time.Now()
	_, err := n.runtime.AddNetworkList(t.Context(), n.confList, newRuntimeConf("slow", kithtest.Sandbox(t)))
	if elapsed := time.Since(start); cniErrorCode(t, err) != types.ErrTryAgainLater || elapsed < 4*time.Second {
		t.Errorf("ADD without policy after %v: %v", elapsed, err)
	}
}

// TestNothingLeaksWhenTheAgentIsKilled kills the agent repeatedly while pods are added and deleted, and checks that no
// state remains.
func TestNothingLeaksWhenTheAgentIsKilled(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	var pods sync.WaitGroup
	for worker := range 3 {
		netns := kithtest.Sandbox(t)
		pods.Go(func() {
			for i := range 25 {
				conf := newRuntimeConf(fmt.Sprintf("w%d-%d", worker, i), netns)
				_, _ = n.runtime.AddNetworkList(context.Background(), n.confList, conf)
				for n.runtime.DelNetworkList(context.Background(), n.confList, conf) != nil {
					time.Sleep(5 * time.Millisecond)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { pods.Wait(); close(done) }()
	for kills := 0; ; kills++ {
		time.Sleep(time.Duration(rand.IntN(60)) * time.Millisecond)
		n.stopAgent(t, syscall.SIGKILL)
		n.startAgent(t)
		select {
		case <-done:
			t.Logf("%d kills", kills)
			if left := n.leakedState(t); left != "" {
				t.Error(left)
			}
			return
		default:
		}
	}
}

func TestPluginWorksWithOlderCNIVersions(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	for _, version := range []string{"0.3.1", "0.4.0", "1.0.0"} {
		n := newTestNode(t, version)
		conf := n.addPod(t, "aaa", kithtest.Sandbox(t))
		runCommand(t, "ping", "-c1", "-W20", "10.1.0.2")
		if version != "0.3.1" {
			if err := n.runtime.CheckNetworkList(t.Context(), n.confList, conf); err != nil {
				t.Errorf("version %s: CHECK: %v", version, err)
			}
		}
		if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
			t.Errorf("version %s: DEL: %v", version, err)
		}
		n.stopAgent(t, syscall.SIGTERM)
	}
}

// TestHostPortReachesPod checks that the reference portmap plugin works with kith-cni's result.
func TestHostPortReachesPod(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	netns := kithtest.Sandbox(t)
	conf := newRuntimeConf("aaa", netns)
	conf.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}}}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Fatal(err)
	}
	var l net.Listener
	err := ns.WithNetNSPath(netns, func(ns.NetNS) (err error) {
		l, err = net.Listen("tcp", "10.1.0.2:80")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = conn.Write([]byte("hello"))
			_ = conn.Close()
		}
	}()
	conn, err := net.DialTimeout("tcp", "192.0.2.1:8080", 20*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(conn); string(got) != "hello" {
		t.Errorf("got %q, %v; want hello", got, err)
	}
	if err := n.runtime.CheckNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Errorf("CHECK: %v", err)
	}
	if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Errorf("DEL: %v", err)
	}
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

// TestDeletingAHostPortKeepsOtherConnectionsToThatPort guards against portmap v1.10.0, whose DEL removes the conntrack
// entry of every UDP connection to the port, whatever its IP. An isolated pod then loses the replies that it awaits.
func TestDeletingAHostPortKeepsOtherConnectionsToThatPort(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	conf := newRuntimeConf("aaa", kithtest.Sandbox(t))
	conf.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 53, "containerPort": 53, "protocol": "udp"}}}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Fatal(err)
	}
	client, server := net.IP{10, 1, 0, 99}, net.IP{10, 96, 0, 10}
	query := &netlink.ConntrackFlow{
		FamilyType: netlink.FAMILY_V4, TimeOut: 600,
		Forward: netlink.IPTuple{Protocol: unix.IPPROTO_UDP, SrcIP: client, SrcPort: 4000, DstIP: server, DstPort: 53},
		Reverse: netlink.IPTuple{Protocol: unix.IPPROTO_UDP, SrcIP: server, SrcPort: 53, DstIP: client, DstPort: 4000},
	}
	if err := netlink.ConntrackCreate(netlink.ConntrackTable, netlink.FAMILY_V4, query); err != nil {
		t.Fatal(err)
	}
	if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
		t.Fatal(err)
	}
	if err := netlink.ConntrackUpdate(netlink.ConntrackTable, netlink.FAMILY_V4, query); err != nil {
		t.Errorf("got %v for the other pod's conntrack entry, want it to exist", err)
	}
}
