// Package ends checks what applications see when a pod ends, or a policy denies its open TCP connections.
//
// Each event affects its own pod, the subject, so that all events of a Scenario share their waiting time. A subject has
// connections in both directions with peers on its own node (near), on the other node (far) and outside the cluster.
// The applications are the containers' main processes, and the test reaches them with kubectl attach. A node may
// therefore run in a QEMU guest.
//
// A new event is an entry in eventSpecs, and in eventsWithPolicies or eventsWithoutPolicies. Add an event without
// policies to TestReferenceNetworkEndsConnections too, which asserts what a plain routed network does. An event with
// Debian's HAProxy, Redis or PostgreSQL is a subtest from loadDebian, which the stage ipvs does not run. To run some
// subtests, use this command as root:
//
//	go -C e2e test -tags e2e -v ./internal/ends -run '/HAProxy|/Redis'
package ends

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// deletionLimit is how long after CNI DEL a peer may learn that its connection has ended.
	deletionLimit = 5 * time.Second
	// denialLimit is how long after connections.resetAfter a denied connection may be reset.
	denialLimit = 10 * time.Second
	// extraWait is how long the test waits beyond a limit, to tell a late reset from none.
	extraWait = 30 * time.Second
)

// Scenario is a set of events, and the traits of the cluster that they occur in.
type Scenario struct {
	Events []Event
	// Node is the subjects' node: 0 or 1.
	Node int
	// ResetAfter is the agents' connections.resetAfter, if that is not the default.
	ResetAfter time.Duration
	// Gateway adds connections that leave through the far node as an egress gateway.
	Gateway bool
	// Untimed checks how connections end, but not when. It is for an emulated or busy CPU.
	Untimed bool
	// WithoutKith expects the behavior of a plain routed network, where a reader that is behind hangs.
	WithoutKith bool
}

// run is a Scenario in progress.
type run struct {
	Scenario
	*fixture.Cluster
	namespace  string
	debianTree string // the directory with the sidecars' programs
	processes  map[string]*process
	subjects   []*subject
	commands   sync.WaitGroup // runs of the CLI
}

// subject is the pod that one event affects.
type subject struct {
	eventSpec
	*process
	connections []connection
	// triggeredAt is the time before the event's first API request.
	triggeredAt time.Time
	// effectiveAt is the time of CNI DEL, or from which a policy was seen to deny connections. For other events it is
	// the time after the last API request.
	effectiveAt time.Time
}

// LoadImage loads the application's image into the nodes.
func LoadImage(c *fixture.Cluster) { c.LoadImage("tcpend") }

// Run stages the events on the first two nodes, and checks every end of every connection. It needs LoadImage, and a
// subtest of its own, at the end of which it removes its objects.
func (s Scenario) Run(c *fixture.Cluster) {
	r := s.newRun(c)
	defer r.commands.Wait()
	r.startProcesses()
	r.openConnections()
	for _, subject := range r.subjects {
		subject.triggeredAt = time.Now()
		subject.trigger(r, subject)
		subject.effectiveAt = cmp.Or(subject.effectiveAt, time.Now())
	}
	for _, subject := range r.subjects {
		if subject.want == peerNotified {
			subject.effectiveAt = r.awaitVethRemoval(subject.vethIndex)
		}
	}
	r.awaitEnds()
	r.commands.Wait()
	r.pingSurvivors()
	for _, subject := range r.subjects {
		r.checkOutcomes(subject)
	}
}

func (s Scenario) newRun(c *fixture.Cluster) *run {
	s.ResetAfter = cmp.Or(s.ResetAfter, fixture.DefaultResetAfter)
	r := &run{Scenario: s, Cluster: c.For(c.T), namespace: fmt.Sprint("ends-", time.Now().Unix()), processes: map[string]*process{}}
	r.Poller.Interval = 100 * time.Millisecond
	for _, spec := range eventSpecs() {
		if slices.Contains(s.Events, spec.event) {
			r.subjects = append(r.subjects, &subject{eventSpec: spec})
		}
	}
	return r
}

func (r *run) kubectl(args ...string) string {
	r.T.Helper()
	return r.MustKubectl(append([]string{"-n", r.namespace}, args...)...)
}

// awaitVethRemoval returns when the near node lost a pod's veth, which is the time of the pod's CNI DEL.
func (r *run) awaitVethRemoval(index string) time.Time {
	node := r.processes[nearNode]
	r.Poller.Require(r.T, func() error { return node.require(tcpend.LinkRemoved, index) })
	removal, _ := node.find(tcpend.LinkRemoved, index)
	return removal.At
}

// awaitEnds waits until the connections that must end have ended, and a wrong reset of the others would have occurred.
// It leaves failures to checkOutcomes.
func (r *run) awaitEnds() {
	for _, s := range r.subjects {
		_, latest := r.expectedEndInterval(s)
		if s.want == survives && s.event != NoEvent || r.WithoutKith && s.floods {
			time.Sleep(time.Until(latest))
		}
		if r.Untimed {
			latest = latest.Add(time.Minute)
		}
		r.awaitReports(s, tcpend.Ended, latest.Add(extraWait), peerNotified, bothReset)
	}
}

// pingSurvivors tells the silent connections that work from those that hang.
func (r *run) pingSurvivors() {
	for _, s := range r.subjects {
		for _, e := range s.ends() {
			if e.want == survives {
				e.process.send(r.Cluster, tcpend.Command{Verb: tcpend.Ping, Name: e.name})
			}
		}
	}
	// After a denial, TCP's next retransmission can take as long as the denial did.
	deadline := time.Now().Add(r.trialLength() + extraWait)
	for _, s := range r.subjects {
		r.awaitReports(s, tcpend.Replied, deadline, survives)
	}
}

// awaitReports waits until the subject's ends that have one of the wanted outcomes have reported o, or until the
// deadline.
func (r *run) awaitReports(s *subject, o tcpend.Observation, deadline time.Time, wanted ...outcome) {
	isPending := func(e connectionEnd) bool {
		_, reported := e.process.find(o, e.name)
		_, ended := e.process.find(tcpend.Ended, e.name)
		return slices.Contains(wanted, e.want) && !reported && !ended
	}
	for slices.ContainsFunc(s.ends(), isPending) && time.Now().Before(deadline) {
		time.Sleep(r.Poller.Interval)
	}
}
