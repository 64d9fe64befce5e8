//go:build kernel

package veth

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
)

func TestReplyRulesCoverOnlySubnetsOfSecondaryInterfaces(t *testing.T) {
	l := setUpNode(t)
	const addresses = "; ip link set net1 up; ip addr add 192.0.2.7/24 dev net1; ip addr add 192.0.2.8/24 dev net1; ip addr add 2001:db8::7/64 dev net1 nodad"
	toNode := fmt.Sprint("ip link add net1 type veth peer name lan0 netns ", os.Getpid())
	for _, tt := range []struct {
		name, script, wantDevice string
		wantRules                int
	}{
		{"no other interface", "true", "eth0", 0},
		{"veth to the node", toNode + addresses, "eth0", 2},
		{"single IP", toNode + "; ip addr add 192.0.2.7/32 dev net1", "eth0", 0},
		{"pod's own VPN", "ip tuntap add net1 mode tun" + addresses, "net1", 0},
		{"pod's own veth", "ip link add net1 type veth peer name inner" + addresses, "net1", 0},
		{"too many subnets", toNode + "; seq -f 'addr add 198.18.%g.1/24 dev net1' 70 | ip -batch -", "eth0", maxReplyRules},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a := newAttachment("pod", newSandbox(t), "10.1.0.2", "fd00::2")
			mustCreate(t, l, a)
			runInNetns(t, a.Netns, "sh", "-ec", tt.script)
			for _, want := range []bool{tt.wantRules > 0, false} {
				if side, err := l.ReadPodSide(a); err != nil || side.ReplyRulesOutdated != want {
					t.Errorf("got %+v and error %v, want outdated rules: %t", side, err, want)
				} else if want := strings.HasPrefix(tt.script, toNode); (side.Secondary == "net1") != want || side.Secondary == "eth0" {
					t.Errorf("got the secondary interface %q, want net1: %t", side.Secondary, want)
				}
				if err := l.RestoreGateway(a); err != nil {
					t.Fatal(err)
				}
			}
			if got := runInNetns(t, a.Netns, "sh", "-ec", "ip rule; ip -6 rule"); strings.Count(got, "32765:") != tt.wantRules {
				t.Errorf("got\n%swant %d reply rules", got, tt.wantRules)
			}
			got := runInNetns(t, a.Netns, "sh", "-ec", "ip route get 192.0.2.1 from 10.1.0.2; ip route get 2001:db8::1 from fd00::2")
			if strings.Count(got, "dev "+tt.wantDevice) != 2 {
				t.Errorf("got\n%swant replies through %s", got, tt.wantDevice)
			}
		})
	}
}

func TestRoutesThroughSecondaryFollowsThePreferredRoute(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("pod", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	runInNetns(t, a.Netns, "sh", "-ec", fmt.Sprintf("ip link add net1 type veth peer name lan1 netns %d; ip link set net1 up", os.Getpid()))
	for _, step := range []struct {
		script, destination string
		want                bool
	}{
		{"ip addr add 192.0.2.7/24 dev net1", "192.0.2.1/32", true},
		{"true", "0.0.0.0/0", false},
		{"true", "198.51.100.0/24", false},
		{"true", "::/0", false},
		{"ip route add default dev net1 metric 5000", "198.51.100.0/24", false},
		{"ip route delete default dev eth0", "198.51.100.0/24", true},
		{"true", "0.0.0.0/0", true},
		{"ip route add 198.51.100.0/24 dev eth0", "198.51.100.0/24", false},
		{"ip -6 route add default dev net1 metric 1", "2001:db8::/64", true},
	} {
		runInNetns(t, a.Netns, "sh", "-ec", step.script)
		got, err := l.RoutesThroughSecondary(a, []netip.Prefix{netip.MustParsePrefix(step.destination)})
		if err != nil || got != step.want {
			t.Errorf("%s after %q: got %t (%v), want %t", step.destination, step.script, got, err, step.want)
		}
	}
}
