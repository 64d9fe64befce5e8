// Package repair puts right what others on the node undo of pods' interfaces and of forwarding: a controller.
//
// Input: signals that something may have changed, the host sides as they are (SidesReader), and the attachments (Records). Output:
// host sides and sysctls as pods need them (Links), and problems in words.
//
// Invariants:
//   - nothing is read without an event, but to try again what failed;
//   - an attachment that ends gets nothing back: whether it is still there is asked while no CNI operation can end it;
//   - who changes the same thing again and again is named, and answered ever more slowly.
//
// PodRepairer does the same for the pod's end, where it follows a new MAC address instead of reverting it.
//
// Out of scope: what a host side must be (cni.Damages), and who changed it.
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

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/task"
)

const (
	// pause and longestPause are between two readings of all host sides: what changes meanwhile is read together. In
	// between a pause is pauseShare times what the last reading took, for nodes with many pods that come and go.
	pause, longestPause = time.Second, 2 * time.Second
	pauseShare          = 10
	// often is how often the same thing is put right at once. Then somebody puts it wrong, and pauses grow.
	often = 10
	// longestRest is the longest of these pauses.
	longestRest = 30 * time.Second
	// rememberedFor is how long it is remembered, and said, that something was put right.
	rememberedFor = 10 * time.Minute
)

// Links is the node's end of pods' interfaces.
type Links interface {
	Restore(context.Context, cni.Attachment) error
	SandboxExists(netns string) bool
	// Forwarding reports whether the node forwards IPv4, and IPv6, of itself.
	Forwarding() (ipv4, ipv6 bool, err error)
	ForwardIPv4() error
	ForwardIPv6() error
}

// SidesReader reads host sides, and signals when one may have changed.
type SidesReader interface {
	Read(context.Context) (map[string]cni.HostSide, error)
	Changed() <-chan struct{}
}

// Records is what the node knows of its attachments.
type Records interface {
	Get(cni.Key) (cni.Attachment, bool)
	List() []cni.Attachment
}

// Repairer puts right, by event, what others change.
type Repairer struct {
	log     *slog.Logger
	links   Links
	records Records
	hold    func(cni.Key) (release func(), free bool)
	ended   task.Signal
	ipv6    atomic.Bool // pods have IPv6

	mu   sync.Mutex
	seen map[string]undone // by what it is of
}

// undone is what was not as it must be of one thing.
type undone struct {
	attachment cni.Key // none: of the node
	times      int
	last       time.Time
	// problem is what is not put right, empty if all is.
	problem string
}

// due is when the thing may be put right again.
func (r undone) due() time.Time {
	if r.times < often {
		return time.Time{}
	}
	return r.last.Add(min(time.Second<<min(r.times-often, 10), longestRest))
}

// New returns a Repairer of the attachments in records.
func New(log *slog.Logger, links Links, records Records) *Repairer {
	return &Repairer{log: log, links: links, records: records, seen: map[string]undone{}}
}

// Ended says that a CNI operation has ended: what had to wait for it is looked at again.
func (r *Repairer) Ended() { r.ended.Notify() }

// Forward turns on IPv6 forwarding, and keeps it on, if pods have IPv6. A node on which they have none keeps its own setting.
func (r *Repairer) Forward(podCIDRs []netip.Prefix) error {
	if !slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().Is6() }) {
		return nil
	}
	r.ipv6.Store(true)
	return r.links.ForwardIPv6()
}

// Run keeps host sides and forwarding right until ctx ends. hold keeps CNI operations on an attachment waiting, unless one runs.
func (r *Repairer) Run(ctx context.Context, sides SidesReader, hold func(cni.Key) (release func(), free bool)) error {
	r.hold = hold
	changed, ended := sides.Changed(), r.ended.Subscribe()
	for {
		began := time.Now()
		again := r.pass(ctx, sides)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(min(max(pauseShare*time.Since(began), pause), longestPause)):
		}
		var retry <-chan time.Time
		if !again.IsZero() {
			retry = time.After(time.Until(again))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-ended:
		case <-retry:
		}
	}
}

// pass puts right what is wrong, and returns when to try again what waits or failed.
func (r *Repairer) pass(ctx context.Context, sides SidesReader) (again time.Time) {
	later := func(at time.Time) {
		if !at.IsZero() && (again.IsZero() || at.Before(again)) {
			again = at
		}
	}
	ipv4, ipv6, err := r.links.Forwarding()
	later(r.forward(forwarding{"net.ipv4.ip_forward", ipv4, r.links.ForwardIPv4}, err))
	if r.ipv6.Load() {
		later(r.forward(forwarding{"net.ipv6.conf.all.forwarding", ipv6, r.links.ForwardIPv6}, err))
	}
	records := r.records.List() // first: what is complete now has its interface since before
	has, err := sides.Read(ctx)
	if err != nil {
		if ctx.Err() == nil {
			r.log.Error("failed to read the state of pod interfaces", "error", err)
		}
		later(time.Now().Add(longestRest))
		return again
	}
	damages := cni.Damages(records, has)
	r.forget(damages)
	for _, d := range damages {
		later(r.restore(ctx, d))
	}
	return again
}

// forwarding is the node's of one family.
type forwarding struct {
	name string // of the setting
	on   bool
	set  func() error
}

// forward puts forwarding right. err says why it is not known whether it is.
func (r *Repairer) forward(f forwarding, err error) (again time.Time) {
	if err == nil && f.on {
		r.right(f.name)
		return time.Time{}
	}
	if due := r.get(f.name).due(); time.Now().Before(due) {
		return due
	}
	if err == nil {
		err = f.set()
	}
	return r.note(f.name, cni.Key{}, f.name+" is 0, not 1", err)
}

// restore puts one host side right. Whether the attachment is still there is asked while no operation can end it: its
// route must not come back after its DEL.
func (r *Repairer) restore(ctx context.Context, d cni.Damage) (again time.Time) {
	name := nameOf(d.Attachment)
	if due := r.get(name).due(); time.Now().Before(due) {
		return due
	}
	release, free := r.hold(d.Attachment.Key)
	if !free {
		return time.Time{}
	}
	defer release()
	a, there := r.records.Get(d.Attachment.Key)
	if !there || !a.Complete {
		return time.Time{}
	}
	err := r.links.Restore(ctx, a)
	if errors.Is(err, cni.ErrNoInterface) {
		r.miss(name, a)
		return time.Time{}
	}
	return r.note(name, a.Key, strings.Join(d.Differences, "; "), err)
}

// miss notes that a pod has no interface any more. That of a sandbox which has ended goes by itself, before its DEL.
func (r *Repairer) miss(name string, a cni.Attachment) {
	if !r.links.SandboxExists(a.Netns) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seen[name].problem == "" {
		r.log.Warn("pod interface was removed; the pod has no network until it is recreated", "object", name)
	}
	r.seen[name] = undone{
		attachment: a.Key, last: time.Now(),
		problem: "another process removed its interface",
	}
}

// right notes that something is as it must be.
func (r *Repairer) right(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n, there := r.seen[name]; there {
		n.problem = ""
		r.seen[name] = n
	}
}

// note remembers that something was put right, or that it could not be, and says when to look again.
func (r *Repairer) note(name string, of cni.Key, what string, err error) (again time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.seen[name]
	n.attachment, n.times, n.last, n.problem = of, n.times+1, time.Now(), ""
	if err != nil {
		n.problem = fmt.Sprintf("%s, and the repair failed: %v", what, err)
	}
	r.seen[name] = n
	r.log.Warn("another process changed the pod network configuration", "object", name, "change", what, "repaired", err == nil, "error", err)
	if again = n.last.Add(pause); err != nil {
		again = n.last.Add(time.Second)
	}
	if due := n.due(); again.Before(due) {
		again = due
	}
	return again
}

func (r *Repairer) get(name string) undone {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seen[name]
}

// forget drops what was put right long ago, and all of attachments that are gone; what is no more wrong is no problem.
func (r *Repairer) forget(damages []cni.Damage) {
	wrong, known := map[string]bool{}, map[cni.Key]bool{{}: true}
	for _, d := range damages {
		wrong[nameOf(d.Attachment)] = true
	}
	for _, a := range r.records.List() {
		known[a.Key] = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, n := range r.seen {
		if n.attachment != (cni.Key{}) && !wrong[name] {
			n.problem = ""
			r.seen[name] = n
		}
		if !known[n.attachment] || n.problem == "" && time.Since(n.last) > rememberedFor {
			delete(r.seen, name)
		}
	}
}

// Diagnostics returns what is not as pods need it, or does not stay so, sorted.
func (r *Repairer) Diagnostics() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []agentapi.Problem
	for _, name := range slices.Sorted(maps.Keys(r.seen)) {
		switch n := r.seen[name]; {
		case n.problem != "":
			p := agentapi.Problem{
				Code: agentapi.CodePodNetworkDamaged, Severity: agentapi.SeverityError, Object: name, Detail: n.problem,
				Effect: "The pod may have no network.", Remedy: "Delete the pod so that it is recreated.",
			}
			if n.attachment == (cni.Key{}) {
				p.Object, p.Effect, p.Remedy = "sysctl "+name, "The node does not forward pod traffic.", "Set it to 1 on the node."
			}
			out = append(out, p)
		case n.times > often && time.Since(n.last) < rememberedFor:
			out = append(out, agentapi.Problem{
				Code: agentapi.CodePodNetworkContended, Severity: agentapi.SeverityWarning, Object: name,
				Detail: fmt.Sprintf("another process keeps changing its network configuration (%d times)", n.times),
				Effect: "Pod traffic is interrupted until each repair.",
				Remedy: "See the agent's log for the change, and exclude the kith* interfaces from other network managers " +
					"(systemd-networkd: ManageForeignRoutes=no; NetworkManager: unmanaged-devices; sysctl files).",
			})
		}
	}
	return out
}

// Problems returns Diagnostics as text.
func (r *Repairer) Problems() []string { return agentapi.ProblemTexts(r.Diagnostics()) }

func nameOf(a cni.Attachment) string {
	return fmt.Sprintf("pod %s/%s (%s)", a.Pod.Namespace, a.Pod.Name, a.HostInterface)
}
