package why

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestMulticastFromPodIsNotForwarded(t *testing.T) {
	for _, to := range []string{"224.0.0.251:5353/UDP", "239.1.2.3", "255.255.255.255:67/UDP", "[ff05::2]:9/UDP"} {
		trace, err := planTrace(t, shopCluster(), "deploy/web", to)
		if err != nil {
			t.Fatalf("%s: %v", to, err)
		}
		if r := trace.Complete(healthyResponses(trace), time.Time{}); r.Verdict != Blocked || !strings.Contains(r.Cause, "multicast or broadcast") {
			t.Errorf("%s: got verdict %s and cause %q, want it to stop as multicast", to, r.Verdict, r.Cause)
		}
	}
}

// TestPrivateExternalSourceGetsMasqueradeNote checks that a trace from a private IP outside the cluster warns that pods
// must masquerade the traffic that they forward. The trace queries only the destination's node, so it cannot tell
// whether a pod on another node forwards the traffic.
func TestPrivateExternalSourceGetsMasqueradeNote(t *testing.T) {
	trace, err := planTrace(t, shopCluster(), "192.168.82.5", "api-0:8080")
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(trace.Complete(healthyResponses(trace), time.Time{}).Hops[0].Notes); !strings.Contains(got, "without masquerading") {
		t.Errorf("got notes %s, want one about forwarding pods", got)
	}
}
