package localpod

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/problems"
)

var attachmentGracePeriod = problems.Of(agentapi.CodePodNotAttached).Grace

func newPod(name, ip string) Pod {
	return Pod{Namespace: "ns", Name: name, Addresses: []netip.Addr{netip.MustParseAddr(ip)}, NeedsAttachment: true}
}

func attachmentFor(p Pod) cni.Attachment {
	return cni.Attachment{Pod: cni.Pod{Namespace: p.Namespace, Name: p.Name}, Addresses: p.Addresses}
}

func TestCheckerReportsPodProblemsAfterGracePeriod(t *testing.T) {
	good, foreign, moved, terminating := newPod("good", "10.1.0.2"), newPod("foreign", "10.1.0.3"), newPod("moved", "10.2.0.2"), newPod("ending", "10.1.0.4")
	terminating.NeedsAttachment = false
	vpn := Pod{Namespace: "ns", Name: "vpn", NeedsAttachment: true, HostPorts: []cni.HostPort{{Protocol: "udp", Port: 51820}}}
	n := Node{
		Pods: []Pod{good, foreign, moved, terminating, vpn}, Attachments: []cni.Attachment{attachmentFor(good), attachmentFor(moved)},
		ReservedPorts: cni.ReservedPorts{{Protocol: "udp", Port: 51820, ConfigKey: "wireguard.port"}},
	}
	var c Checker
	start := time.Unix(1000, 0)
	expect := func(after time.Duration, wantNext time.Time, want ...string) {
		t.Helper()
		problems, next := c.Check(n, start.Add(after))
		var got []string
		for _, p := range problems {
			got = append(got, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Object))
		}
		if !slices.Equal(got, want) || !next.Equal(wantNext) {
			t.Errorf("after %s: got %q and %s, want %q and %s", after, got, next, want, wantNext)
		}
	}
	expect(0, start.Add(attachmentGracePeriod), "unknown PodNotAttached pod ns/foreign", "warning HostPortReserved pod ns/vpn")
	n.Pods, n.CIDRs = n.Pods[:4], kithtest.Prefixes("10.1.0.0/24")
	expect(attachmentGracePeriod-1, start.Add(attachmentGracePeriod), "unknown PodNotAttached pod ns/foreign", "error PodOutsideCIDR pod ns/moved")
	expect(attachmentGracePeriod, time.Time{}, "error PodNotAttached pod ns/foreign", "error PodOutsideCIDR pod ns/moved")
	n.Pods, n.Attachments = []Pod{foreign}, []cni.Attachment{attachmentFor(foreign)}
	expect(2*attachmentGracePeriod, time.Time{})
	n.Attachments = nil
	expect(3*attachmentGracePeriod, start.Add(4*attachmentGracePeriod))
}

func TestReservedPortsAndUnattachedPodsAreNotForwarded(t *testing.T) {
	web, foreign := newPod("web", "10.1.0.2"), newPod("foreign", "10.1.0.3")
	web.Addresses = append(web.Addresses, netip.MustParseAddr("fd00::2"))
	web.HostPorts = []cni.HostPort{{Protocol: "tcp", Port: 80}, {Protocol: "udp", Port: 80}, {Protocol: "tcp", Port: 81, HostIP: netip.IPv4Unspecified()}}
	foreign.HostPorts = web.HostPorts
	n := Node{Pods: []Pod{web, foreign}, Attachments: []cni.Attachment{attachmentFor(web)}, ReservedPorts: cni.ReservedPorts{{Protocol: "udp", Port: 80, ConfigKey: "s"}}}
	var got []string
	for _, f := range n.PortForwards() {
		got = append(got, fmt.Sprint(f.HostPort, f.PodIP))
	}
	if want := []string{"80/TCP 10.1.0.2", "80/TCP fd00::2", "81/TCP 10.1.0.2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPodWhoseSandboxWasDiscardedIsWaiting(t *testing.T) {
	pod := Pod{Namespace: "shop", Name: "web"}
	node := Node{Pods: []Pod{pod}, Attachments: []cni.Attachment{attachmentFor(pod)}}
	for exists, want := range map[bool]int{true: 0, false: 1} {
		if got := node.WaitingPods(func(string) bool { return exists }); len(got) != want {
			t.Errorf("sandbox exists %t: got %v, want %d waiting pods", exists, got, want)
		}
	}
}
