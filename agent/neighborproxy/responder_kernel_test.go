//go:build kernel

package neighborproxy

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/internal/kithtest"
)

func runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// TestBridgedGuestResolvesNextHop checks that a bridged VM can resolve its next hop. As in KubeVirt's bridge binding,
// the guest takes over the pod's MAC and IP addresses and has no permanent neighbor entries.
func TestBridgedGuestResolvesNextHop(t *testing.T) {
	pod := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "aaa", IfName: "eth0"}, Netns: kithtest.Sandbox(t)}, 1420)
	pod.Addresses, pod.Complete = kithtest.Addrs("10.1.0.2", "fd00::2"), true
	guest := kithtest.Sandbox(t)
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runCommand(t, "sh", "-ec", "ip link set lo up; ip addr add 192.0.2.1/32 dev lo; ip addr add 2001:db8::1/128 dev lo")
		links := veth.New("/proc/sys")
		if err := errors.Join(links.EnableIPv4Forwarding(), links.EnableIPv6Forwarding(), links.Create(t.Context(), pod, func() error { return nil })); err != nil {
			t.Fatal(err)
		}
		runCommand(t, "nsenter", "--net="+pod.Netns, "sh", "-ec", `ip addr flush dev eth0; ip link add br0 up type bridge
			ip link set eth0 address 02:00:00:00:00:09 master br0; ip link add tap0 up master br0 type veth peer vm0 netns `+guest)
		runCommand(t, "nsenter", "--net="+guest, "sh", "-ec", `ip link set vm0 address `+pod.PodMAC.String()+` up
			ip addr add 10.1.0.2/32 dev vm0; ip addr add fd00::2/128 dev vm0 nodad
			ip route add 169.254.1.1 dev vm0; ip route add default via 169.254.1.1; ip route add default via fe80::1 dev vm0`)
		reaches := func(addr string) bool {
			return exec.Command("nsenter", "--net="+guest, "ping", "-c1", "-W0.3", addr).Run() == nil
		}
		if reaches("192.0.2.1") || reaches("2001:db8::1") {
			t.Fatal("the guest does not depend on the responder")
		}
		before := runCommand(t, "ip", "neigh")
		var r Responder
		defer r.Close()
		if err := r.Sync([]cni.Attachment{pod}); err != nil {
			t.Fatal(err)
		}
		kithtest.Eventually(t, "the guest reaches the node", func() bool { return reaches("192.0.2.1") && reaches("2001:db8::1") })
		if after := runCommand(t, "ip", "neigh"); strings.Count(after, "\n") != strings.Count(before, "\n") {
			t.Errorf("the node learned neighbors: had\n%sand has\n%s", before, after)
		}

		// The manual recommends these entries for the time in which the agent is down.
		r.Close()
		for _, gateway := range []string{"169.254.1.1", "fe80::1"} {
			runCommand(t, "nsenter", "--net="+guest, "ip", "neigh", "replace", gateway, "lladdr", pod.HostMAC.String(), "dev", "vm0", "nud", "permanent")
		}
		runCommand(t, "nsenter", "--net="+guest, "ip", "neigh", "flush", "dev", "vm0")
		kithtest.Eventually(t, "the guest reaches the node without the responder", func() bool { return reaches("192.0.2.1") && reaches("2001:db8::1") })
	})
}
