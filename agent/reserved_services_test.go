package agent

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestServiceOnWireGuardPortOfNodeIPIsReported(t *testing.T) {
	services := map[string]string{"UDP 192.0.2.1:51820": "vpn/here", "TCP 192.0.2.1:51821": "vpn/tcp", "UDP 192.0.2.9:51820": "vpn/elsewhere"}
	got := servicesOnReservedPorts(ReservedPorts(config.Default()), kithtest.Addrs("192.0.2.1"), func(protocol string, at netip.AddrPort) string {
		return services[protocol+" "+at.String()]
	})
	if len(got) != 1 || got[0].Object != "Service vpn/here" || !strings.Contains(got[0].Remedy, "wireguard.port") {
		t.Errorf("got %v, want one problem that names vpn/here and wireguard.port", got)
	}
}

func TestServicesAreWatchedWithoutFlowRecords(t *testing.T) {
	a := newTestAgent()
	a.cfg.Flows.MemoryMiB = 0
	if a.policy.flowOutputTasks()["watch Services"] == nil {
		t.Error("got no watch of Services, want one for the report of reserved ports")
	}
}
