package ends

import (
	"fmt"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// Event is something that happens to a pod with open connections. Its value is the pod's label app.
type Event string

const (
	NoEvent            Event = "nothing"
	GracefulDeletion   Event = "graceful"      // the pod keeps its connections while it exits slowly
	ForceDeletion      Event = "force"         // kubectl delete --force
	SlowForceDeletion  Event = "force-slow"    // the same, but the pod exits slowly, and has slow readers too
	NoGracePeriod      Event = "grace-0"       // deletion with terminationGracePeriodSeconds: 0
	Replacement        Event = "statefulset"   // force deletion of a StatefulSet's pod
	SlowReaderDeletion Event = "reader-behind" // an ordinary deletion, with slow readers

	NoEventIsolated       Event = "isolated-nothing" // no event under default deny
	IsolatedForceDeletion Event = "isolated-force"   // SlowForceDeletion under default deny
	Uninstall             Event = "uninstall"        // deletion together with the Service and the allowing policy
	Denial                Event = "deny"             // a new policy denies everything
	Relabeling            Event = "relabel"          // the pod loses the label that policies allow
	BriefDenial           Event = "brief-deny"
	BriefRelabeling       Event = "brief-relabel"
	AuditedDenial         Event = "audit"
	TrialDenial           Event = "trial" // a trial of kith policy apply outlasts connections.resetAfter, and expires
)

// eventsWithoutPolicies returns the events that need no policy engine.
func eventsWithoutPolicies() []Event {
	return []Event{NoEvent, GracefulDeletion, ForceDeletion, SlowForceDeletion, NoGracePeriod, Replacement, SlowReaderDeletion}
}

// eventsWithPolicies returns the other events.
func eventsWithPolicies() []Event {
	return []Event{NoEventIsolated, IsolatedForceDeletion, Uninstall, Denial, Relabeling, BriefDenial, BriefRelabeling, AuditedDenial, TrialDenial}
}

type eventSpec struct {
	event   Event
	trigger func(*run, *subject)
	want    outcome
	// isolated puts the subject and its peer pods under default deny, with policies that allow them by label.
	isolated bool
	// floods adds connections whose peer reads more slowly than the subject writes.
	floods    bool
	exitDelay time.Duration
}

// eventSpecs lists the events in the order of their start. Those with the longest wait are first.
func eventSpecs() []eventSpec {
	// A pod that exits at once can close its connections before the agent learns of its deletion.
	const slowExit = 3 * time.Second
	return []eventSpec{
		{event: NoEvent, trigger: func(*run, *subject) {}, want: survives},
		{event: NoEventIsolated, trigger: func(*run, *subject) {}, want: survives, isolated: true},
		{event: TrialDenial, trigger: (*run).denyOnTrial, want: survives},
		{event: AuditedDenial, trigger: (*run).denyInAuditMode, want: survives},
		{event: BriefDenial, trigger: (*run).denyBriefly, want: survives},
		{event: BriefRelabeling, trigger: (*run).relabelBriefly, want: survives, isolated: true},
		{event: Denial, trigger: (*run).deny, want: bothReset},
		{event: Relabeling, trigger: (*run).relabel, want: bothReset, isolated: true},
		{event: GracefulDeletion, trigger: (*run).deletePod, want: peerNotified, exitDelay: slowExit},
		{event: Uninstall, trigger: (*run).uninstall, want: peerNotified, isolated: true, exitDelay: slowExit},
		{event: IsolatedForceDeletion, trigger: (*run).deleteByForce, want: peerNotified, isolated: true, floods: true, exitDelay: slowExit},
		{event: SlowForceDeletion, trigger: (*run).deleteByForce, want: peerNotified, floods: true, exitDelay: slowExit},
		{event: SlowReaderDeletion, trigger: (*run).deletePod, want: peerNotified, floods: true},
		{event: ForceDeletion, trigger: (*run).deleteByForce, want: peerNotified},
		{event: NoGracePeriod, trigger: (*run).deletePod, want: peerNotified},
		{event: Replacement, trigger: (*run).deleteByForce, want: peerNotified},
	}
}

func (r *run) deletePod(s *subject) { r.kubectl("delete", "--wait=false", "pod", s.name) }

func (r *run) deleteByForce(s *subject) {
	r.kubectl("delete", "--wait=false", "--force", "pod", s.name)
}

func (r *run) uninstall(s *subject) {
	r.kubectl("delete", "--wait=false", "pod,service,networkpolicy", s.name)
}

func (r *run) denyingPolicy(s *subject, annotations string) string {
	return fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %s, namespace: %s, annotations: {%s}}
spec: {podSelector: {matchLabels: {app: %[1]s}}, policyTypes: [Ingress, Egress]}
`, s.name, r.namespace, annotations)
}

// awaitDenial returns two seconds after the denial has taken effect, so each writing connection has lost a packet.
func (r *run) awaitDenial(s *subject) {
	s.effectiveAt = r.peerPod(s, farPod).awaitBlocked(r.Cluster, s.ips[0])
}

func (r *run) deny(s *subject) {
	r.MustApply(r.denyingPolicy(s, ""))
	r.awaitDenial(s)
}

func (r *run) denyBriefly(s *subject) {
	r.deny(s)
	r.kubectl("delete", "networkpolicy", s.name)
}

func (r *run) denyInAuditMode(s *subject) {
	r.MustApply(r.denyingPolicy(s, "kith.network/mode: audit"))
}

func (r *run) relabel(s *subject) {
	r.kubectl("label", "pod", s.name, "access-")
	r.awaitDenial(s)
}

func (r *run) relabelBriefly(s *subject) {
	r.relabel(s)
	r.kubectl("label", "pod", s.name, "access=granted")
}

// trialLength leaves time for the trial's start, and for a wrong reset.
func (r *run) trialLength() time.Duration { return r.ResetAfter + denialLimit + 5*time.Second }

func (r *run) denyOnTrial(s *subject) {
	file := fixture.WriteTempFile(r.T, r.denyingPolicy(s, ""))
	r.commands.Go(func() {
		out, code := r.TryKith("policy", "apply", "-f", file, "--yes-if-quiet", "--confirm", r.trialLength().String())
		if code != 1 || !strings.Contains(out, "Not kept.") {
			r.T.Errorf("kith policy apply: got exit code %d, want 1 and a rollback:\n%s", code, out)
		}
	})
	r.awaitDenial(s)
}
