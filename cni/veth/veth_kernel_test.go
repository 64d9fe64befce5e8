//go:build kernel

package veth

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cni"
)

func newAttachment(id, netns string, addrs ...string) cni.Attachment {
	a := cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: id, IfName: "eth0"}, Netns: netns, Pod: cni.Pod{Namespace: "ns", Name: id},
	}, 1400)
	for _, addr := range addrs {
		a.Addresses = append(a.Addresses, netip.MustParseAddr(addr))
	}
	return a
}

// skipPolicyWait is a callback for Links.Create that succeeds immediately, instead of waiting for the pod's policies.
func skipPolicyWait() error { return nil }

// TestPodGetsNoIPsUntilPoliciesAreApplied checks that Create assigns no IPs while its callback runs, or after the
// callback fails.
//
//kith:quick
func TestPodGetsNoIPsUntilPoliciesAreApplied(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	err := l.Create(t.Context(), a, func() error {
		if out := runInNetns(t, a.Netns, "ip", "-brief", "addr", "show", "dev", a.IfName); strings.Contains(out, "10.1.0.2") || strings.Contains(out, "fd00::2") {
			t.Errorf("the pod has addresses while its gate is closed: %s", out)
		}
		return errPoliciesNotApplied
	})
	if !errors.Is(err, errPoliciesNotApplied) {
		t.Errorf("Create returned %v, want the gate's error", err)
	}
	if out := runInNetns(t, a.Netns, "ip", "-brief", "addr", "show", "dev", a.IfName); strings.Contains(out, "10.1.0.2") {
		t.Errorf("the gate did not open, and the pod has addresses: %s", out)
	}
}

var errPoliciesNotApplied = errors.New("closed")

func mustCreate(t *testing.T, l *Links, a cni.Attachment) {
	t.Helper()
	if err := l.Create(t.Context(), a, skipPolicyWait); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Delete(context.Background(), a.HostInterface) })
}

//kith:quick
func TestPodsReachEachOtherAndTheNode(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	b := newAttachment("b", newSandbox(t), "10.1.0.3", "fd00::3")
	mustCreate(t, l, a)
	mustCreate(t, l, b)
	for _, one := range []cni.Attachment{a, b} {
		if err := l.Check(t.Context(), one); err != nil {
			t.Error(err)
		}
	}
	for _, addr := range b.Addresses {
		run(t, "ping", "-c1", "-W20", addr.String())
		runInNetns(t, a.Netns, "ping", "-c1", "-W20", addr.String())
	}
	for _, addr := range []string{"192.0.2.1", "2001:db8::1"} {
		runInNetns(t, a.Netns, "ping", "-c1", "-W20", addr)
	}
	neighbors := run(t, "ip", "neigh") + runInNetns(t, a.Netns, "ip", "neigh")
	for line := range strings.Lines(neighbors) {
		if !strings.Contains(line, "PERMANENT") {
			t.Errorf("a neighbour was resolved: %s", line)
		}
	}
	if out := runInNetns(t, a.Netns, "ip", "-6", "addr"); strings.Contains(out, "tentative") {
		t.Error(out)
	}
}

// TestPodIsReachableWhenCreateReturns pings a pod right after Create. It repeats this 20 times to expose a race with
// the kernel's asynchronous link setup.
func TestPodIsReachableWhenCreateReturns(t *testing.T) {
	l := setUpNode(t)
	var durations []time.Duration
	for range 20 {
		a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
		start := time.Now()
		mustCreate(t, l, a)
		durations = append(durations, time.Since(start))
		for _, addr := range a.Addresses {
			run(t, "ping", "-c1", "-W20", addr.String())
		}
		if err := l.Delete(t.Context(), a.HostInterface); err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(durations)
	// Check only the median, because the machine may be busy.
	if durations[len(durations)/2] > time.Second {
		t.Errorf("Create took %v", durations)
	}
}

func TestCreateEnablesIPv6IfDisabledByDefault(t *testing.T) {
	l := setUpNode(t)
	ns := newSandbox(t)
	runInNetns(t, ns, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1")
	run(t, "sysctl", "-qw", "net.ipv6.conf.default.disable_ipv6=1")
	defer run(t, "sysctl", "-qw", "net.ipv6.conf.default.disable_ipv6=0")
	mustCreate(t, l, newAttachment("a", ns, "10.1.0.2", "fd00::2"))
	run(t, "ping", "-c1", "-W20", "fd00::2")
}

// TestSourceRoutingIsDisabledOnPodVeths checks that host-side veths reject source routes even if the node's default
// accepts them.
func TestSourceRoutingIsDisabledOnPodVeths(t *testing.T) {
	l := setUpNode(t)
	run(t, "sysctl", "-qw", "net.ipv4.conf.all.accept_source_route=1", "net.ipv4.conf.default.accept_source_route=1", "net.ipv6.conf.default.accept_source_route=1")
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	for _, family := range []string{"ipv4", "ipv6"} {
		if got := strings.TrimSpace(run(t, "sysctl", "-n", "net."+family+".conf."+a.HostInterface+".accept_source_route")); got != "0" {
			t.Errorf("%s: the pod's interface has accept_source_route=%s", family, got)
		}
	}
}

func TestIPv4OnlyPodWorksWithIPv6Disabled(t *testing.T) {
	l := setUpNode(t)
	ns := newSandbox(t)
	runInNetns(t, ns, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1")
	a := newAttachment("a", ns, "10.1.0.2")
	mustCreate(t, l, a)
	run(t, "ping", "-c1", "-W20", "10.1.0.2")
	if err := l.Check(t.Context(), a); err != nil {
		t.Error(err)
	}
}

func TestCheckReportsEachModificationOfVethPair(t *testing.T) {
	host, pod := "host", "pod"
	tests := []struct{ side, command, wantErr string }{
		{pod, "ip addr del 10.1.0.2/32 dev eth0", "no address 10.1.0.2/32"},
		{pod, "ip addr del fd00::2/128 dev eth0", "no address fd00::2/128"},
		{pod, "ip route del default", "no route to default"},
		{pod, "ip -6 route del default", "no route to default"},
		{pod, "ip route del 169.254.1.1", "no route to 169.254.1.1/32"},
		{pod, "ip neigh del 169.254.1.1 dev eth0", "no permanent neighbour 169.254.1.1"},
		{pod, "ip neigh replace fe80::1 dev eth0 lladdr 02:00:00:00:00:09 nud permanent", "no permanent neighbour fe80::1"},
		{pod, "ip link set eth0 address 02:00:00:00:00:09", "hardware address 02:00:00:00:00:09"},
		{pod, "ip link set eth0 down", "interface eth0 is down"},
		// Before Linux 6.2, a link must be down to be renamed.
		{pod, "ip link set eth0 down; ip link set eth0 name eth9", "interface eth0 in"},
		{host, "ip link set HOST down", "is down"},
		{host, "ip link set HOST address 02:00:00:00:00:09", "hardware address 02:00:00:00:00:09"},
		{host, "ip link del HOST", "interface HOST"},
		{host, "ip route del 10.1.0.2", "no route to 10.1.0.2/32"},
		{host, "ip -6 route del fd00::2", "no route to fd00::2/128"},
		{host, "ip route replace blackhole 10.1.0.2", "no route to 10.1.0.2/32"},
		{host, "ip neigh del 10.1.0.2 dev HOST", "no permanent neighbour 10.1.0.2"},
		{host, "ip neigh replace fd00::2 dev HOST lladdr 02:00:00:00:00:09 nud permanent", "no permanent neighbour fd00::2"},
	}
	l := setUpNode(t)
	for _, tt := range tests {
		t.Run(tt.command, func(t *testing.T) {
			a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
			mustCreate(t, l, a)
			t.Cleanup(func() { _ = l.Delete(context.Background(), a.HostInterface) })
			args := []string{"sh", "-ec", strings.ReplaceAll(tt.command, "HOST", a.HostInterface)}
			if tt.side == pod {
				runInNetns(t, a.Netns, args...)
			} else {
				run(t, args...)
			}
			err := l.Check(t.Context(), a)
			if want := strings.ReplaceAll(tt.wantErr, "HOST", a.HostInterface); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got error %v, want %q", err, want)
			}
			if strings.Contains(tt.command, "blackhole") {
				run(t, "ip", "route", "del", "blackhole", "10.1.0.2")
			}
		})
	}
}

func TestCheckDetectsReplacedPodInterface(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	mustCreate(t, l, a)
	runInNetns(t, a.Netns, "sh", "-ec", "ip link set eth0 down; ip link set eth0 name old")
	runInNetns(t, a.Netns, "ip", "link", "add", "eth0", "address", a.PodMAC.String(), "type", "veth", "peer", "other")
	err := l.Check(t.Context(), a)
	if err == nil || !strings.Contains(err.Error(), "is not the peer of") {
		t.Errorf("got %v, want an error about the peer", err)
	}
}

// TestCheckRejectsUnrelatedVethWithMatchingIndexes checks that Check compares the peer's namespace, because interface
// indexes are unique only within a namespace.
func TestCheckRejectsUnrelatedVethWithMatchingIndexes(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	const podIndex = 1000
	runInNetns(t, a.Netns, "ip", "link", "add", "eth0", "index", fmt.Sprint(podIndex), "type", "veth", "peer", "other", "index", fmt.Sprint(podIndex+1))
	run(t, "ip", "link", "add", a.HostInterface, "index", fmt.Sprint(podIndex+1), "type", "veth", "peer", "eth0", "index", fmt.Sprint(podIndex), "netns", newSandbox(t))
	if err := l.Check(t.Context(), a); err == nil || !strings.Contains(err.Error(), "is not the peer of") {
		t.Errorf("got %v, want an error about the peer", err)
	}
}

func TestCreateFailsIfPodInterfaceExists(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	runInNetns(t, a.Netns, "ip", "link", "add", "eth0", "type", "veth", "peer", "other")
	before := runInNetns(t, a.Netns, "ip", "link")
	if err := l.Create(t.Context(), a, skipPolicyWait); err == nil {
		t.Error("Create succeeded, want an error")
	}
	if after := runInNetns(t, a.Netns, "ip", "link"); after != before {
		t.Errorf("the other interface was touched: %s", after)
	}
	if names, _ := l.List(t.Context()); len(names) != 0 {
		t.Errorf("got leftover veths %v, want none", names)
	}
	if err := l.Create(t.Context(), newAttachment("b", "/nowhere", "10.1.0.3"), skipPolicyWait); err == nil {
		t.Error("Create succeeded in a missing namespace")
	}
}

func TestDeleteAndListIgnoreNonPodInterfaces(t *testing.T) {
	l := setUpNode(t)
	a, b := newAttachment("a", newSandbox(t), "10.1.0.2"), newAttachment("b", newSandbox(t), "10.1.0.3")
	mustCreate(t, l, a)
	mustCreate(t, l, b)
	for _, args := range []string{"link add kith-not-ours type veth peer kithnot", "link add kith-0123456789 type bridge"} {
		run(t, append([]string{"ip"}, strings.Fields(args)...)...)
	}
	defer run(t, "ip", "link", "del", "kith-not-ours")
	defer run(t, "ip", "link", "del", "kith-0123456789")
	want := []string{a.HostInterface, b.HostInterface}
	slices.Sort(want)
	got, err := l.List(t.Context())
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	for range 3 {
		if err := l.Delete(t.Context(), a.HostInterface); err != nil {
			t.Error(err)
		}
	}
	for _, name := range []string{"kith-not-ours", "kith-0123456789", "lo"} {
		if err := l.Delete(t.Context(), name); err == nil {
			t.Errorf("%s was deleted", name)
		}
	}
	if out := run(t, "ip", "route"); strings.Contains(out, "10.1.0.2") || !strings.Contains(out, "10.1.0.3") {
		t.Error(out)
	}
	if out := runInNetns(t, a.Netns, "ip", "link"); strings.Contains(out, "eth0") {
		t.Error(out)
	}
}

func TestSandboxExistsOnlyForNetworkNamespacePaths(t *testing.T) {
	l := New("/proc/sys")
	file := filepath.Join(t.TempDir(), "left-over")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]bool{
		newSandbox(t): true, "/proc/self/ns/net": true, file: false, "/nowhere/netns": false, "/proc/0/ns/net": false,
	} {
		if got := l.SandboxExists(path); got != want {
			t.Errorf("%s: got %v, want %v", path, got, want)
		}
	}
}

func TestEnablingForwardingStillAcceptsRouterAdvertisements(t *testing.T) {
	setUpNode(t)
	run(t, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=0")
	run(t, "ip", "link", "add", "uplink", "type", "veth", "peer", "uplink-peer")
	defer run(t, "ip", "link", "del", "uplink")
	run(t, "sysctl", "-qw", "net.ipv6.conf.uplink.accept_ra=1", "net.ipv6.conf.uplink-peer.accept_ra=0")
	l := New("/proc/sys")
	for range 2 {
		if err := l.EnableIPv6Forwarding(); err != nil {
			t.Fatal(err)
		}
		got := strings.Fields(run(t, "sysctl", "-n", "net.ipv6.conf.uplink.accept_ra",
			"net.ipv6.conf.uplink-peer.accept_ra", "net.ipv6.conf.all.forwarding"))
		if fmt.Sprint(got) != "[2 0 1]" {
			t.Error(got)
		}
	}
}
