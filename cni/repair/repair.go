// Package repair restores pod veths and the node's forwarding sysctls after another process has changed them.
//
// A Repairer waits for change notifications, reads the host-side veths (HostSideReader), compares them with the
// attachments (Records), and restores them (Links). It reports what it cannot fix as problems. PodRepairer does the
// same for the pod side, where it adopts a new MAC address instead of reverting it.
//
// Invariants:
//   - The kernel's state is read only after an event, to retry a repair, and once per fullPassInterval.
//   - A deleted attachment is never restored: its record is checked under a lock that excludes CNI operations.
//   - An object that keeps being changed is reported, and repaired with exponential backoff.
//
// Out of scope: the desired state of a veth (see cni.FindDrift), and which process changed it.
package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
)

const (
	// The delay between two repair passes is passDelayFactor times the duration of the last pass, clamped between
	// minPassInterval and maxPassInterval. The delay batches changes, and limits CPU use on nodes with high pod churn.
	minPassInterval, maxPassInterval = time.Second, 2 * time.Second
	passDelayFactor                  = 10
	// fullPassInterval is the time between two passes that read the sysctls of every veth. The kernel sends no event when
	// accept_source_route, accept_ra or addr_gen_mode changes, and a hardening script may set them on every interface.
	fullPassInterval = time.Minute
	// repairsBeforeBackoff is how many times a veth or sysctl is repaired without delay. After that, another process is
	// assumed to be undoing the repairs, and backoff starts.
	repairsBeforeBackoff = 10
	// maxBackoff is the longest delay between two repairs of one object.
	maxBackoff = 30 * time.Second
	// historyTTL is how long the repair count of a veth or sysctl is kept and reported after its last repair.
	historyTTL = 10 * time.Minute
)

// Links restores host-side veths and the node's forwarding sysctls.
type Links interface {
	Restore(context.Context, cni.Attachment) error
	SandboxExists(netns string) bool
	// Forwarding reports whether the node-wide forwarding sysctls for IPv4 and IPv6 are on.
	Forwarding() (ipv4, ipv6 bool, err error)
	EnableIPv4Forwarding() error
	EnableIPv6Forwarding() error
}

// HostSideReader reads the host-side veths, and signals when one may have changed.
type HostSideReader interface {
	Read(context.Context) (map[string]cni.HostSide, error)
	Changed() <-chan struct{}
	// ForgetSysctls makes the next Read read all sysctls, and not only those of the veths that an event has named.
	ForgetSysctls()
}

// Records gives read access to the node's attachments.
type Records interface {
	Get(cni.Key) (cni.Attachment, bool)
	List() []cni.Attachment
}

// Repairer restores host-side veths and forwarding sysctls when it is notified of a change.
type Repairer struct {
	log            *slog.Logger
	links          Links
	records        Records
	tryLock        func(cni.Key) (release func(), locked bool)
	operationEnded task.Signal
	hasIPv6Pods    atomic.Bool // the node has an IPv6 pod CIDR

	mu      sync.Mutex
	history map[string]repairHistory // keyed by sysctl name or objectName
}

// repairHistory tracks the repairs of one veth or sysctl.
type repairHistory struct {
	attachment cni.Key // zero for a node-wide sysctl
	count      int
	lastRepair time.Time
	// problem describes drift that has not been repaired. It is empty if there is none.
	problem string
}

// nextRepairTime returns the earliest time of the next repair, or the zero time if there is no backoff.
func (r repairHistory) nextRepairTime() time.Time {
	if r.count < repairsBeforeBackoff {
		return time.Time{}
	}
	return r.lastRepair.Add(min(time.Second<<min(r.count-repairsBeforeBackoff, 10), maxBackoff))
}

// New returns a Repairer for the attachments in records.
func New(log *slog.Logger, links Links, records Records) *Repairer {
	return &Repairer{log: log, links: links, records: records, history: map[string]repairHistory{}}
}

// OperationEnded notifies r that a CNI operation has finished, so that r checks the attachments as they are now.
func (r *Repairer) OperationEnded() { r.operationEnded.Notify() }

// EnsureIPv6Forwarding enables IPv6 forwarding, and keeps it enabled, if one of the pod CIDRs is IPv6. Otherwise the
// node's setting is left alone.
func (r *Repairer) EnsureIPv6Forwarding(podCIDRs []netip.Prefix) error {
	if !slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().Is6() }) {
		return nil
	}
	r.hasIPv6Pods.Store(true)
	return r.links.EnableIPv6Forwarding()
}

// Run repairs host-side veths and forwarding until ctx is canceled. tryLock blocks CNI operations on an attachment
// until release is called, and returns false if one is in progress.
func (r *Repairer) Run(ctx context.Context, sides HostSideReader, tryLock func(cni.Key) (release func(), locked bool)) error {
	r.tryLock = tryLock
	changed, ended := sides.Changed(), r.operationEnded.Subscribe()
	var fullPassAt time.Time
	for {
		start := time.Now()
		if !start.Before(fullPassAt) {
			sides.ForgetSysctls()
			fullPassAt = start.Add(fullPassInterval)
		}
		retryAt := r.repairAll(ctx, sides)
		if !task.Sleep(ctx, min(max(passDelayFactor*time.Since(start), minPassInterval), maxPassInterval)) {
			return nil
		}
		wait := time.Until(fullPassAt)
		if !retryAt.IsZero() {
			wait = min(wait, time.Until(retryAt))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-ended:
		case <-time.After(wait):
		}
	}
}

// repairAll repairs forwarding and all damaged veths. It returns when to retry delayed or failed repairs, or the zero
// time.
func (r *Repairer) repairAll(ctx context.Context, sides HostSideReader) (retryAt time.Time) {
	scheduleRetry := func(at time.Time) {
		if !at.IsZero() && (retryAt.IsZero() || at.Before(retryAt)) {
			retryAt = at
		}
	}
	ipv4, ipv6, err := r.links.Forwarding()
	scheduleRetry(r.repairForwarding(forwardingSysctl{"net.ipv4.ip_forward", ipv4, r.links.EnableIPv4Forwarding}, err))
	if r.hasIPv6Pods.Load() {
		scheduleRetry(r.repairForwarding(forwardingSysctl{"net.ipv6.conf.all.forwarding", ipv6, r.links.EnableIPv6Forwarding}, err))
	}
	// List the records before reading the kernel, so that a pod added in between does not seem to lack its veth.
	records := r.records.List()
	hostSides, err := sides.Read(ctx)
	if err != nil {
		if ctx.Err() == nil {
			r.log.Error("failed to read the state of pod interfaces", "error", err)
		}
		scheduleRetry(time.Now().Add(maxBackoff))
		return retryAt
	}
	drifts := cni.FindDrift(records, hostSides)
	r.pruneHistory(drifts)
	for _, d := range drifts {
		scheduleRetry(r.repairVeth(ctx, d))
		if !d.Gone { // the repair may cause no event, and whatever changed this veth may have changed others
			sides.ForgetSysctls()
		}
	}
	return retryAt
}

// forwardingSysctl is the node-wide forwarding setting of one IP family.
type forwardingSysctl struct {
	name    string // such as net.ipv4.ip_forward
	enabled bool
	enable  func() error
}

// repairForwarding enables f if it is off, and returns when to check it again. err is the error from reading the
// sysctl, if any.
func (r *Repairer) repairForwarding(f forwardingSysctl, err error) (retryAt time.Time) {
	if err == nil && f.enabled {
		r.clearProblem(f.name)
		return time.Time{}
	}
	if due := r.historyOf(f.name).nextRepairTime(); time.Now().Before(due) {
		return due
	}
	if err == nil {
		err = f.enable()
	}
	return r.recordRepair(f.name, cni.Key{}, f.name+" is 0, not 1", err)
}

// repairVeth restores one host-side veth, and returns when to check it again. It rereads the record under the
// attachment's lock, so that a route is never restored after the pod's DEL.
func (r *Repairer) repairVeth(ctx context.Context, d cni.Drift) (retryAt time.Time) {
	name := objectName(d.Attachment)
	if due := r.historyOf(name).nextRepairTime(); time.Now().Before(due) {
		return due
	}
	release, locked := r.tryLock(d.Attachment.Key)
	if !locked { // the PodRepairer may have the lock, and its release is not signaled
		return time.Now()
	}
	defer release()
	a, exists := r.records.Get(d.Attachment.Key)
	if !exists || !a.Complete {
		return time.Time{}
	}
	err := r.links.Restore(ctx, a)
	if errors.Is(err, cni.ErrNoInterface) {
		r.recordMissingVeth(name, a)
		return time.Time{}
	}
	return r.recordRepair(name, a.Key, strings.Join(d.Differences, "; "), err)
}

// recordMissingVeth records the problem that a pod's veth was deleted. It does nothing if the sandbox was deleted too:
// that is normal pod teardown, in which the kernel deletes the veth before the DEL arrives.
func (r *Repairer) recordMissingVeth(name string, a cni.Attachment) {
	if !r.links.SandboxExists(a.Netns) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.history[name].problem == "" {
		r.log.Warn("pod interface was removed; the pod has no network until it is recreated", "object", name)
	}
	r.history[name] = repairHistory{
		attachment: a.Key, lastRepair: time.Now(),
		problem: "another process removed its interface",
	}
}

// clearProblem marks the named veth or sysctl as healthy, but keeps its repair count.
func (r *Repairer) clearProblem(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n, exists := r.history[name]; exists {
		n.problem = ""
		r.history[name] = n
	}
}

// recordRepair records and logs an attempt to repair the named veth or sysctl, and returns when to check it again.
func (r *Repairer) recordRepair(name string, key cni.Key, change string, err error) (retryAt time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.history[name]
	n.attachment = key
	n.count = n.count + 1
	n.lastRepair = time.Now()
	n.problem = ""
	if err != nil {
		n.problem = fmt.Sprintf("%s, and the repair failed: %v", change, err)
	}
	r.history[name] = n
	r.log.Warn("another process changed the pod network configuration", "object", name, "change", change, "repaired", err == nil, "error", err)
	if retryAt = n.lastRepair.Add(minPassInterval); err != nil {
		retryAt = n.lastRepair.Add(time.Second)
	}
	if due := n.nextRepairTime(); retryAt.Before(due) {
		retryAt = due
	}
	return retryAt
}

func (r *Repairer) historyOf(name string) repairHistory {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.history[name]
}

// pruneHistory clears the problems of veths that are no longer damaged. It deletes the history of deleted attachments,
// and of healthy objects after historyTTL.
func (r *Repairer) pruneHistory(drifts []cni.Drift) {
	damaged, known := map[string]bool{}, map[cni.Key]bool{{}: true}
	for _, d := range drifts {
		damaged[objectName(d.Attachment)] = true
	}
	for _, a := range r.records.List() {
		known[a.Key] = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, n := range r.history {
		if n.attachment != (cni.Key{}) && !damaged[name] {
			n.problem = ""
			r.history[name] = n
		}
		if !known[n.attachment] || n.problem == "" && time.Since(n.lastRepair) > historyTTL {
			delete(r.history, name)
		}
	}
}

// Problems returns a problem for each object that could not be repaired or keeps being changed, sorted by name.
func (r *Repairer) Problems() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []agentapi.Problem
	for _, name := range slices.Sorted(maps.Keys(r.history)) {
		switch n := r.history[name]; {
		case n.problem != "":
			p := problems.WithDefaults(agentapi.Problem{Code: agentapi.CodePodNetworkDamaged, Object: name, Detail: n.problem})
			if n.attachment == (cni.Key{}) {
				p.Object = "sysctl " + name
				p.Effect = "The node does not forward pod traffic."
				p.Remedy = "Set it to 1 on the node."
			}
			out = append(out, p)
		case n.count > repairsBeforeBackoff && time.Since(n.lastRepair) < historyTTL:
			out = append(out, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePodNetworkContended,
				Object: name,
				Detail: fmt.Sprintf("another process keeps changing its network configuration (%d times)", n.count),
			}))
		}
	}
	return out
}

// objectName returns the name of an attachment's veth in logs, problems and Repairer.history.
func objectName(a cni.Attachment) string {
	return fmt.Sprintf("pod %s/%s (%s)", a.Pod.Namespace, a.Pod.Name, a.HostInterface)
}
