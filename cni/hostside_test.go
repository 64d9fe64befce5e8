package cni

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// healthyAttachment returns an attachment whose ADD has finished, and the matching state of its host-side veth.
func healthyAttachment() (Attachment, HostSide) {
	a := NewAttachment(Request{Key: Key{ContainerID: "c", IfName: "eth0"}, Pod: Pod{Namespace: "ns", Name: "a"}}, 1420)
	a.Complete = true
	a.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")}
	side := HostSide{Up: true, MAC: a.HostMAC, Sysctls: map[string]string{}, Routes: map[netip.Addr]bool{}, Neighbors: map[netip.Addr]MAC{}}
	for _, s := range a.HostSysctls() {
		side.Sysctls[s.Path(a.HostInterface)] = s.Value
	}
	for _, addr := range a.Addresses {
		side.Routes[addr], side.Neighbors[addr] = true, a.PodMAC
	}
	return a, side
}

func TestEachHostSideVethDifferenceIsReported(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")
	tests := map[string]struct {
		corrupt         func(a *Attachment, h *HostSide)
		wantDifferences []string
	}{
		"unchanged":                      {func(*Attachment, *HostSide) {}, nil},
		"down":                           {func(_ *Attachment, h *HostSide) { h.Up = false }, []string{"the interface is down"}},
		"mac":                            {func(_ *Attachment, h *HostSide) { h.MAC = MAC{2} }, []string{"its hardware address is 02:00:00:00:00:00, not 02:6b:69:74:68:01"}},
		"route":                          {func(_ *Attachment, h *HostSide) { delete(h.Routes, v4) }, []string{"the route to 10.1.0.2 is missing"}},
		"missing neighbor":               {func(_ *Attachment, h *HostSide) { delete(h.Neighbors, v6) }, []string{"the permanent neighbour fd00::2 is missing"}},
		"wrong neighbor MAC":             {func(_ *Attachment, h *HostSide) { h.Neighbors[v6] = MAC{2} }, []string{"the neighbour fd00::2 has hardware address 02:00:00:00:00:00, not "}},
		"wrong sysctl value":             {func(a *Attachment, h *HostSide) { h.Sysctls["ipv4/conf/"+a.HostInterface+"/rp_filter"] = "1" }, []string{"rp_filter is 1, not 0"}},
		"loose rp_filter set by systemd": {func(a *Attachment, h *HostSide) { h.Sysctls["ipv4/conf/"+a.HostInterface+"/rp_filter"] = "2" }, nil},
		"missing required sysctl":        {func(a *Attachment, h *HostSide) { delete(h.Sysctls, "ipv6/conf/"+a.HostInterface+"/forwarding") }, []string{"forwarding is missing"}},
		"missing optional sysctl":        {func(a *Attachment, h *HostSide) { delete(h.Sysctls, "ipv6/conf/"+a.HostInterface+"/accept_ra") }, nil},
		"ADD is running":                 {func(a *Attachment, h *HostSide) { a.Complete, h.Up = false, false }, nil},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			a, side := healthyAttachment()
			tt.corrupt(&a, &side)
			damages := FindDrift([]Attachment{a}, map[string]HostSide{a.HostInterface: side})
			var got []string
			for _, d := range damages {
				got = append(got, d.Differences...)
			}
			if !slices.EqualFunc(got, tt.wantDifferences, func(got, want string) bool { return strings.Contains(got, want) }) {
				t.Errorf("got %q, want %q", got, tt.wantDifferences)
			}
		})
	}
}

func TestMissingHostSideVethIsReported(t *testing.T) {
	a, _ := healthyAttachment()
	if got := FindDrift([]Attachment{a}, nil); len(got) != 1 || !got[0].Gone || len(got[0].Differences) != 0 {
		t.Errorf("got %+v, want one damage with only Gone set", got)
	}
}

// TestIPv4OnlyPodNeedsNoIPv6Sysctls checks that missing IPv6 sysctls, as on a kernel without IPv6, are not reported as
// a fault of an IPv4-only pod.
func TestIPv4OnlyPodNeedsNoIPv6Sysctls(t *testing.T) {
	a, side := healthyAttachment()
	a.Addresses = a.Addresses[:1]
	maps.DeleteFunc(side.Sysctls, func(path, _ string) bool { return strings.HasPrefix(path, "ipv6/") })
	if got := FindDrift([]Attachment{a}, map[string]HostSide{a.HostInterface: side}); len(got) != 0 {
		t.Errorf("got %+v, want no damage", got)
	}
}
