package repair

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// fakePod simulates one attachment and the interface inside its pod. It implements PodLinks and Records.
type fakePod struct {
	*fakeNode
	stateMu sync.Mutex // guards state, because the repairer's timers do not synchronize with the test goroutine
	state   fakePodState
}

type fakePodState struct {
	record      cni.Attachment
	podSide     cni.PodSide
	restoreErr  error
	repairCount int
}

func (p *fakePod) update(change func(*fakePodState)) fakePodState {
	p.stateMu.Lock()
	defer p.stateMu.Unlock()
	change(&p.state)
	return p.state
}

func (p *fakePod) snapshot() fakePodState { return p.update(func(*fakePodState) {}) }

func (p *fakePod) Get(cni.Key) (cni.Attachment, bool)              { return p.snapshot().record, true }
func (p *fakePod) List() []cni.Attachment                          { return []cni.Attachment{p.snapshot().record} }
func (p *fakePod) ReadPodSide(cni.Attachment) (cni.PodSide, error) { return p.snapshot().podSide, nil }
func (p *fakePod) Restore(context.Context, cni.Attachment) error   { return nil }
func (p *fakePod) TakeChanged() func(string) bool                  { return func(string) bool { return true } }

func (p *fakePod) RestoreGateway(cni.Attachment) error {
	return p.update(func(s *fakePodState) { s.repairCount, s.podSide.GatewayLost = s.repairCount+1, s.restoreErr != nil }).restoreErr
}

func (p *fakePod) setMAC(a cni.Attachment) error {
	p.update(func(s *fakePodState) { s.record = a })
	return nil
}

// changeAndWait sets the state of the pod's interface, waits for d, and returns the reported problems.
func (p *fakePod) changeAndWait(r *PodRepairer, side cni.PodSide, d time.Duration) (details string) {
	p.update(func(s *fakePodState) { s.podSide = side })
	p.changed.Notify()
	advanceTime(d)
	for _, problem := range r.Problems() {
		details += problem.Detail
	}
	return details
}

func withPodRepairer(t *testing.T, test func(*testing.T, *PodRepairer, *fakePod)) {
	synctest.Test(t, func(t *testing.T) {
		a := testAttachment()
		p := &fakePod{fakeNode: newFakeNode(a), state: fakePodState{record: a, podSide: cni.PodSide{Up: true, MAC: a.PodMAC}}}
		r := &PodRepairer{Log: slog.New(slog.DiscardHandler), Links: p, Records: p, SetMAC: p.setMAC}
		changes := subscribedPod{p, p.changed.Subscribe()}
		go func() { _ = r.Run(t.Context(), changes, p.tryLock) }()
		advanceTime(time.Second)
		test(t, r, p)
	})
}

// subscribedPod is a fakePod whose Changed method returns the same channel on every call, like the real PodChanges.
type subscribedPod struct {
	*fakePod
	signal <-chan struct{}
}

func (s subscribedPod) Changed() <-chan struct{} { return s.signal }

func TestPodWithoutNetworkIsReportedUntilItIsRepaired(t *testing.T) {
	withPodRepairer(t, func(t *testing.T, r *PodRepairer, p *fakePod) {
		mac := cni.MAC{2, 0, 0, 0, 0, 9}
		if got := p.changeAndWait(r, cni.PodSide{MAC: mac}, time.Second); got != "" {
			t.Errorf("down for a second: got %q, want no problem", got)
		}
		if got := p.changeAndWait(r, cni.PodSide{MAC: mac}, problems.Of(agentapi.CodePodNetworkDamaged).Grace); !strings.Contains(got, "set down") {
			t.Errorf("down for longer: got %q, want a problem", got)
		}
		p.update(func(s *fakePodState) { s.restoreErr = errors.New("no buffer space") })
		if got := p.changeAndWait(r, cni.PodSide{Up: true, MAC: mac, GatewayLost: true}, time.Second); !strings.Contains(got, "no buffer space") {
			t.Errorf("failed repair: got %q, want its error", got)
		}
		p.update(func(s *fakePodState) { s.restoreErr = nil })
		advanceTime(2 * minPassInterval)
		if got := r.Problems(); len(got) > 0 || p.snapshot().record.PodMAC != mac || p.snapshot().podSide.GatewayLost {
			t.Errorf("got problems %v, record %s and %+v, want a repaired pod with %s", got, p.snapshot().record.PodMAC, p.snapshot().podSide, mac)
		}
	})
}

func TestPodThatKeepsChangingItsMACAddressIsRateLimited(t *testing.T) {
	withPodRepairer(t, func(t *testing.T, r *PodRepairer, p *fakePod) {
		for i := range byte(200) {
			p.changeAndWait(r, cni.PodSide{Up: true, MAC: cni.MAC{2, 0, 0, 0, 0, i}, GatewayLost: true}, minPodPassInterval)
		}
		if p.snapshot().repairCount > 2*repairsBeforeBackoff {
			t.Errorf("got %d repairs, want at most %d", p.snapshot().repairCount, 2*repairsBeforeBackoff)
		}
		if advanceTime(2 * maxBackoff); p.snapshot().record.PodMAC != p.snapshot().podSide.MAC {
			t.Errorf("got %s, want the last address %s", p.snapshot().record.PodMAC, p.snapshot().podSide.MAC)
		}
	})
}
