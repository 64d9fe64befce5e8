package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
)

// minPodPassInterval is the minimum time between two inspections of the pods' interfaces. It is short, so that a
// change made during ADD is repaired before the pod's containers start.
const minPodPassInterval = 100 * time.Millisecond

// PodLinks reads the pod side of a veth pair, and restores the configuration of both sides.
type PodLinks interface {
	ReadPodSide(cni.Attachment) (cni.PodSide, error)
	RestoreGateway(cni.Attachment) error
	Restore(context.Context, cni.Attachment) error
}

// PodChanges signals changes to the pod side of veth pairs.
type PodChanges interface {
	Changed() <-chan struct{}
	TakeChanged() func(hostInterface string) bool
}

// PodRepairer keeps a pod connected when a chained CNI plugin or the pod itself changes its interface's MAC address,
// sets the interface down and up, or adds a secondary interface. It never reverts such a change.
type PodRepairer struct {
	Log     *slog.Logger
	Links   PodLinks
	Records Records
	// SetMAC stores the attachment's new PodMAC, and makes the anti-spoofing rules expect it.
	SetMAC func(cni.Attachment) error

	mu   sync.Mutex
	pods map[cni.Key]podState
}

// podState is the result of the last inspection of one attachment.
type podState struct {
	repairs      repairHistory
	needsRetry   bool
	problem      string // why the pod has no network; empty if the pod is healthy
	problemSince time.Time
	secondary    string // see cni.PodSide
}

// Run inspects all attachments once, and then each attachment that changes, until ctx is canceled. tryLock blocks CNI
// operations on an attachment until release is called, and returns false if an operation is in progress.
func (r *PodRepairer) Run(ctx context.Context, changes PodChanges, tryLock func(cni.Key) (release func(), locked bool)) error {
	for changed := func(string) bool { return true }; ; changed = changes.TakeChanged() {
		start := time.Now()
		var retry <-chan time.Time
		if r.inspectChanged(ctx, changed, tryLock) {
			retry = time.After(minPassInterval)
		}
		if !task.Sleep(ctx, min(max(passDelayFactor*time.Since(start), minPodPassInterval), maxPassInterval)) {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changes.Changed():
		case <-retry:
		}
	}
}

// inspectChanged inspects the attachments that have changed or need a retry. It reports whether any must be inspected
// again without a further event.
func (r *PodRepairer) inspectChanged(ctx context.Context, changed func(string) bool, tryLock func(cni.Key) (func(), bool)) (retry bool) {
	pods := map[cni.Key]podState{}
	for _, a := range r.Records.List() {
		state := r.pods[a.Key] // no lock is needed, because only this goroutine writes r.pods
		if a.Complete && (state.needsRetry || changed(a.HostInterface)) {
			state.needsRetry = true
			if release, locked := tryLock(a.Key); locked {
				state = r.inspect(ctx, a.Key, state)
				release()
			}
		}
		pods[a.Key], retry = state, retry || state.needsRetry
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pods = pods
	return retry
}

func (r *PodRepairer) inspect(ctx context.Context, k cni.Key, previous podState) podState {
	a, exists := r.Records.Get(k)
	if !exists || !a.Complete {
		return podState{}
	}
	now, state := time.Now(), podState{repairs: previous.repairs, problemSince: previous.problemSince}
	if previous.problem == "" {
		state.problemSince = now
	}
	if now.Sub(state.repairs.lastRepair) > historyTTL {
		state.repairs = repairHistory{}
	}
	side, err := r.Links.ReadPodSide(a)
	state.secondary = side.Secondary
	switch {
	case err != nil || side.Unmanaged:
	case !side.Up:
		state.problem = "its interface " + a.IfName + " was set down inside the pod"
	case side.MAC == a.PodMAC && !side.GatewayLost && !side.ReplyRulesOutdated:
	case now.Before(state.repairs.nextRepairTime()):
		state.problem, state.needsRetry = "its interface "+a.IfName+" keeps changing inside the pod, so the repair is delayed", true
	default:
		state.repairs.count, state.repairs.lastRepair = state.repairs.count+1, now
		err = r.applyMAC(ctx, a, side.MAC)
	}
	if err != nil {
		state.problem, state.needsRetry = fmt.Sprintf("its interface could not be checked or repaired: %v", err), true
	}
	return state
}

// AdoptMAC updates the node's record and configuration to match the current MAC address of the pod's interface. The
// caller must ensure that no other CNI operation runs on the attachment.
func (r *PodRepairer) AdoptMAC(ctx context.Context, a cni.Attachment) error {
	side, err := r.Links.ReadPodSide(a)
	if err != nil || !side.Up || side.MAC == a.PodMAC {
		return err
	}
	return r.applyMAC(ctx, a, side.MAC)
}

func (r *PodRepairer) applyMAC(ctx context.Context, a cni.Attachment, mac cni.MAC) error {
	if mac != a.PodMAC {
		a.PodMAC = mac
		if err := r.SetMAC(a); err != nil {
			return err
		}
	}
	err := errors.Join(r.Links.Restore(ctx, a), r.Links.RestoreGateway(a))
	r.Log.Info("pod interface changed inside the pod", "object", objectName(a), "mac", mac.String(), "repaired", err == nil, "error", err)
	return err
}

// SecondaryInterface returns the name of a secondary interface of the attachment's pod, or "" if it has none.
func (r *PodRepairer) SecondaryInterface(k cni.Key) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pods[k].secondary
}

// Problems returns the pods that have been without a network for longer than a grace period.
func (r *PodRepairer) Problems() []agentapi.Problem {
	attachments := r.Records.List()
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []agentapi.Problem
	for _, a := range attachments {
		if state := r.pods[a.Key]; state.problem != "" {
			out = append(out, problems.AfterGrace(time.Since(state.problemSince), agentapi.Problem{
				Code:   agentapi.CodePodNetworkDamaged,
				Object: "pod " + a.Pod.Namespace + "/" + a.Pod.Name,
				Detail: state.problem,
			})...)
		}
	}
	return out
}
