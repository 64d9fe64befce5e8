package observe

import (
	"maps"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// DenialCounts returns the number of logged packets that policies denied, by the namespace of the local pod to which
// the policies applied. Every namespace with a local pod has a count, which ends with its last pod. The pods of the node
// therefore bound the result. DenialCounts returns nil if this node records no flows.
func (o *Observer) DenialCounts() map[string]flow.DenialCount {
	if !o.IsRecording() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.localPods.refresh(time.Now())
	return maps.Clone(o.localPods.denials)
}

// countDenial counts a denied packet. It runs before the limits on records, so that one namespace's flood displaces no
// count of another. Packets of a connection that has ended are no attempt to connect.
func (l *localPods) countDenial(e flow.KernelEvent) {
	namespace := l.namespaceOf(e)
	if namespace == "" || e.NoGateway || e.Closing || isLateReply(e) {
		return
	}
	count := l.denials[namespace]
	if e.Direction == flow.Egress {
		count.Egress++
	} else {
		count.Ingress++
	}
	l.denials[namespace] = count
}
