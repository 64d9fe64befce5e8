package observe

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// newCountingObserver returns an Observer for the pods of data and shop, and the map from which it lists them.
func newCountingObserver() (*Observer, map[netip.Addr]LocalPod) {
	pods := map[netip.Addr]LocalPod{netip.MustParseAddr("10.244.2.7"): {Namespace: "data"}, netip.MustParseAddr("10.244.2.8"): {Namespace: "shop"}}
	o, _ := newNodeObserver()
	o.localPods.list = func() map[netip.Addr]LocalPod { return maps.Clone(pods) }
	return o, pods
}

func checkDenialCounts(t *testing.T, o *Observer, want map[string]flow.DenialCount) {
	t.Helper()
	if got := o.DenialCounts(); !maps.Equal(got, want) {
		t.Errorf("got the counts %+v, want %+v", got, want)
	}
}

func TestDenialsCountForTheNamespaceWhosePoliciesApplied(t *testing.T) {
	o, _ := newCountingObserver()
	o.enqueueDenied([]flow.KernelEvent{
		deniedPacket(flow.Ingress, "10.244.2.8:4000", "10.244.2.7:5432"), deniedPacket(flow.Ingress, "10.244.2.8:4000", "10.244.2.7:5432"),
		deniedPacket(flow.Egress, "10.244.2.8:4000", "10.244.2.7:80"),
	}, 0)
	checkDenialCounts(t, o, map[string]flow.DenialCount{"data": {Ingress: 2}, "shop": {Egress: 1}})
}

func TestOnlyDeniedAttemptsOfKnownPodsCount(t *testing.T) {
	o, _ := newCountingObserver()
	closing := deniedPacket(flow.Egress, "10.244.2.7:4000", "192.0.2.9:443")
	withoutGateway := closing
	closing.Closing, withoutGateway.NoGateway = true, true
	lateReply := deniedPacket(flow.Ingress, "192.0.2.9:443", "10.244.2.7:40000")
	lateReply.MidStream = true
	o.enqueueDenied([]flow.KernelEvent{closing, withoutGateway, lateReply, deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.99:80")}, 0)
	// The kernel allows what a policy in audit mode would deny, so such a connection arrives as a conntrack event.
	o.enqueueConntrackEvents([]flow.ConntrackEvent{newConnection("10.244.1.5:40000", "10.244.2.7:5432", time.Now())}, 0)
	o.processBatch(t.Context(), func() {})
	checkDenialCounts(t, o, map[string]flow.DenialCount{"data": {}, "shop": {}})
}

func TestDenialsBeyondTheLimitOfRecordsCount(t *testing.T) {
	o, _ := newCountingObserver()
	const flood = 10 * maxDeniedPerBatch
	for port := range flood {
		o.enqueueDenied([]flow.KernelEvent{deniedPacket(flow.Ingress, "192.0.2.9:4000", fmt.Sprint("10.244.2.8:", port+1))}, 0)
	}
	o.enqueueDenied([]flow.KernelEvent{deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.7:5432")}, 0)
	checkDenialCounts(t, o, map[string]flow.DenialCount{"data": {Ingress: 1}, "shop": {Ingress: flood}})
}

func TestDenialCountEndsWithTheNamespacesLastPod(t *testing.T) {
	o, pods := newCountingObserver()
	o.enqueueDenied([]flow.KernelEvent{deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.7:80"), deniedPacket(flow.Ingress, "192.0.2.9:4000", "10.244.2.8:80")}, 0)
	pods[netip.MustParseAddr("10.244.2.8")] = LocalPod{Namespace: "new"}
	checkDenialCounts(t, o, map[string]flow.DenialCount{"data": {Ingress: 1}, "new": {}})
}
