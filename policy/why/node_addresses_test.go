package why

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestSharedAndFloatingAddresses(t *testing.T) {
	floating, duplicate := netip.MustParseAddr("192.0.2.100"), netip.MustParseAddr("192.0.2.101")
	snap := clusterWithoutPolicies()
	nodeIP := snap.nodeAddress("n-1", floating)
	snap.SecondaryIPOwners = map[netip.Addr][]string{floating: {"n-2"}, duplicate: {"n-1", "n-2"}}
	for i, s := range snap.Services {
		if len(s.ExternalIPs) > 0 { // as on k3s
			snap.Services[i].ExternalIPs = append(s.ExternalIPs, nodeIP)
		}
	}
	for _, tt := range []struct {
		to   string
		want Verdict
		text string
	}{
		{nodeIP.String() + ":22", Passes, "n-1"},
		{nodeIP.String() + ":80", Passes, "shop/api"},
		{"node/n-1:80", Passes, "shop/api"},
		{"198.51.100.1:22", Unclear, "the host that has this IP was not checked"},
		{floating.String() + ":22", Passes, "n-2"},
		{floating.String() + ":30080", Passes, "shop/api"},
		{duplicate.String() + ":22", Unclear, "is on several nodes"},
	} {
		trace := mustPlan(t, snap, "203.0.113.7", tt.to)
		if r := trace.Complete(healthyResponses(trace), time.Time{}); r.Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%+v: got:\n%s", tt, resultText(r))
		}
	}
}

func TestEncryptedPathToANodePortChecksItsTunnel(t *testing.T) {
	trace := mustPlan(t, clusterWithoutPolicies(), "node/n-1", "node/n-2:30080")
	responses := healthyResponses(trace)
	responses[0].NodeTrace.Encrypted = new(true)
	responses[0].addCheck(agentapi.CheckTunnel, agentapi.CheckFailed)
	if r := trace.Complete(responses, time.Time{}); r.Verdict == Passes || r.AtHop != HopTunnel {
		t.Errorf("want a doubt about the tunnel, got:\n%s", resultText(r))
	}
}

func TestDNSQueryToOwnNodeNamesDnsmasq(t *testing.T) {
	snap := clusterWithoutPolicies()
	pod := snap.Pods[0]
	for _, node := range []string{"n-1", "n-2"} {
		for _, port := range []string{"53/UDP", "22"} {
			trace := mustPlan(t, snap, pod.Namespace+"/"+pod.Name, "node/"+node+":"+port)
			text := resultText(trace.Complete(healthyResponses(trace), time.Time{}))
			want := node == pod.Node && port == "53/UDP"
			if strings.Contains(text, "dnsmasq") != want {
				t.Errorf("%s:%s: want a note about dnsmasq: %t, got:\n%s", node, port, want, text)
			}
		}
	}
}
