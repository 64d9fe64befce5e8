// Package fqdn implements FQDN policies: it adds the IPs that each pod resolves to the nftables sets that the pod's
// domain name rules match.
//
// The inputs are the pods that have domain name rules (Listen), the trusted DNS servers (SetServers), and the responses
// that a DNSTap intercepts. The output is set elements with timeouts (SetWriter).
//
// Invariants:
//   - If the tap delays a response for inspection, the response's IPs are in the kernel before the pod receives it.
//   - An IP stays allowed until the longest-lived record for it expires.
//   - One pod's responses cannot crowd out those of other pods.
//   - A new pod inherits nothing from a previous pod with the same IP.
//
// Out of scope: intercepting and parsing responses (policy/dns/tap, policy/dns), and the rules that use the sets
// (policy/compile).
package fqdn

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/dns"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/task"
)

const (
	// ttlGrace is added to each record's TTL, because a pod may connect some time after it resolved the name.
	ttlGrace = time.Minute
	// maxTTL caps the TTL of a DNS record.
	maxTTL = 24 * time.Hour
)

// SetWriter adds elements with timeouts to the kernel's nftables sets, and removes them.
type SetWriter interface {
	Learn(context.Context, map[ruleset.ElementChange]time.Duration) error
	Forget([]ruleset.ElementChange) error
}

// DNSTap intercepts DNS responses to pods. Listen sets the pods to monitor and the DNS servers to trust.
type DNSTap interface {
	Listen(dns.Audience) error
	Run(context.Context) error
	Close() error
}

// OpenTap opens a DNSTap. The tap calls hear before it delivers a response, and unheard for a sample of the responses
// that it did not inspect.
type OpenTap func(hear dns.Hear, unheard func(dns.Unheard)) (DNSTap, error)

// Tracker writes the IPs that pods resolve to the kernel's sets. It opens a DNSTap only while a local pod has a policy
// with domain names.
type Tracker struct {
	log                  *slog.Logger
	sets                 SetWriter
	openTap              OpenTap
	uninspectedResponses *missedResponses
	tapNeeded            task.Signal // signals Run that a tap may need to be opened

	mu             sync.Mutex
	monitoredPods  map[netip.Addr]compile.Listener
	trustedServers dns.Audience // the trusted DNS servers; the Pods field is unused
	loggedServers  dns.Audience // the trusted servers that were last logged
	dnsTap         DNSTap
	cancelTap      func()               // stops the tap's Run
	podCaches      map[string]*podCache // keyed by the pod's host interface
	totalBySet     map[string]int       // number of entries of all pods, by set name
}

// New returns a Tracker. It trusts every DNS server until SetServers is called.
func New(log *slog.Logger, sets SetWriter, open OpenTap) *Tracker {
	return &Tracker{log: log, sets: sets, openTap: open, uninspectedResponses: &missedResponses{log: log, lastSeen: map[dns.Unheard]time.Time{}},
		trustedServers: dns.Audience{AnyServer: true}, podCaches: map[string]*podCache{}, totalBySet: map[string]int{}}
}

// Listen replaces the set of monitored pods with pods, which is keyed by pod IP. It removes the learned IPs of pods
// that are no longer monitored.
func (t *Tracker) Listen(pods map[netip.Addr]compile.Listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if reflect.DeepEqual(pods, t.monitoredPods) || len(pods)+len(t.monitoredPods) == 0 {
		return
	}
	for a, was := range t.monitoredPods {
		if pods[a].Interface != was.Interface {
			t.removePod(was.Interface)
		}
	}
	t.monitoredPods = pods
	t.syncTap()
}

// syncTap opens, updates or closes the tap to match the monitored pods and trusted servers. t.mu must be held.
func (t *Tracker) syncTap() {
	switch {
	case t.dnsTap == nil:
		t.tapNeeded.Notify()
	case len(t.monitoredPods) == 0:
		t.stopTap()
	default:
		if err := t.applyFilter(t.dnsTap); err != nil {
			t.log.Error("failed to update the DNS tap, reopening it", "error", err)
			t.stopTap()
			t.tapNeeded.Notify()
		}
	}
}

// stopTap cancels the running tap, which runTap then closes.
func (t *Tracker) stopTap() {
	t.cancelTap()
	t.dnsTap = nil
}

// removePod deletes the learned IPs of the pod with the given interface, so that the next pod with its IP does not
// inherit them.
func (t *Tracker) removePod(pod string) {
	cache := t.podCaches[pod]
	if cache == nil {
		return
	}
	if err := t.sets.Forget(slices.Collect(maps.Keys(cache.entries))); err != nil {
		t.log.Error("failed to remove a pod's DNS-learned IPs; they remain allowed until they expire", "interface", pod, "error", err)
	}
	for e := range cache.entries {
		cache.remove(e)
	}
	delete(t.podCaches, pod)
}

func (t *Tracker) applyFilter(dnsTap DNSTap) error {
	a := t.trustedServers
	a.Pods = slices.Collect(maps.Keys(t.monitoredPods))
	return dnsTap.Listen(a)
}

// Run keeps a DNS tap running whenever there are monitored pods, until ctx is canceled. If the tap fails, Run opens a
// new one instead of returning an error, so the failure does not stop the agent. While there is no tap, pods can reach
// the IPs that they have already resolved, but no new IPs.
func (t *Tracker) Run(ctx context.Context) error {
	tapNeeded := t.tapNeeded.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tapNeeded:
		}
		for ctx.Err() == nil && t.hasMonitoredPods() {
			if err := task.IgnoreCanceled(ctx, t.runTap(ctx)); err != nil {
				t.log.Error("DNS tap failed, opening it again", "error", err)
			}
		}
	}
}

func (t *Tracker) hasMonitoredPods() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.monitoredPods) > 0
}

// runTap opens a tap, with retries, and runs it until it fails or is canceled.
func (t *Tracker) runTap(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dnsTap, err := task.Retry(ctx, t.log, "DNS response listener", func() (DNSTap, error) { return t.startTap(cancel) })
	if err != nil {
		return err
	}
	err = dnsTap.Run(ctx)
	t.mu.Lock()
	t.dnsTap = nil
	t.mu.Unlock()
	return errors.Join(err, dnsTap.Close())
}

// startTap opens a tap and gives it the current filter.
func (t *Tracker) startTap(cancel func()) (DNSTap, error) {
	dnsTap, err := t.openTap(t.handleResponse, t.uninspectedResponses.record)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.applyFilter(dnsTap); err != nil {
		return nil, errors.Join(err, dnsTap.Close())
	}
	t.dnsTap, t.cancelTap = dnsTap, cancel
	return dnsTap, nil
}

// handleResponse adds the IPs in a DNS response to the pod's sets. The tap calls it before it delivers the response.
func (t *Tracker) handleResponse(ctx context.Context, pod netip.Addr, records []dns.Telling) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if !listens {
		return
	}
	now := time.Now()
	cache := t.podCaches[listener.Interface]
	if cache == nil {
		cache = newPodCache(now, t.totalBySet)
		t.podCaches[listener.Interface] = cache
	}
	cache.queriedNames.record(records)
	toWrite := map[ruleset.ElementChange]time.Duration{}
	for _, one := range records {
		lifetime := min(one.TTL, maxTTL) + ttlGrace
		for _, e := range listener.Lessons(one.Name, one.Address) {
			if !cache.hasCapacity(e, now) || !t.makeRoomInSet(cache, e, now) {
				cache.rejectedCount++
			} else if rest, missing := cache.add(e, now, lifetime); missing {
				toWrite[e] = rest
			}
		}
	}
	cache.logRejected(t.log, pod, now)
	if err := t.writeElements(ctx, cache, toWrite); err != nil {
		t.log.Error("failed to add DNS-learned IPs to nftables", "pod", pod, "error", err)
	}
}

// Restore writes the learned elements to the kernel again, with their remaining lifetimes, after nftables sets have
// lost their contents. The function lost reports which sets are affected. Restore takes the lock for one pod at a time,
// so that new DNS responses are delayed only briefly.
func (t *Tracker) Restore(ctx context.Context, lost func(set string) bool) {
	t.mu.Lock()
	byPod := map[string]compile.Listener{}
	for _, listener := range t.monitoredPods {
		byPod[listener.Interface] = listener
	}
	t.mu.Unlock()
	for pod, listener := range byPod {
		if err := t.restorePod(ctx, listener, lost); err != nil {
			t.log.Error("failed to restore DNS-learned IPs in nftables", "interface", pod, "error", err)
		}
	}
}

func (t *Tracker) restorePod(ctx context.Context, listener compile.Listener, lost func(set string) bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	cache := t.podCaches[listener.Interface]
	if cache == nil {
		return nil
	}
	setsInUse := map[string]bool{}
	for _, d := range listener.Domains {
		for _, own := range listener.Addresses {
			setsInUse[compile.AnswerElement(d, own, own).Set] = true
		}
	}
	return t.writeElements(ctx, cache, cache.entriesToRestore(time.Now(), lost, setsInUse))
}

// writeElements adds a pod's elements to the kernel with the given timeouts, and marks them as written.
func (t *Tracker) writeElements(ctx context.Context, cache *podCache, timeouts map[ruleset.ElementChange]time.Duration) error {
	if err := t.sets.Learn(ctx, timeouts); err != nil {
		return err
	}
	for e := range timeouts {
		cache.markWritten(e)
	}
	return nil
}

// Problems returns Diagnostics as text.
func (t *Tracker) Problems() []string { return agentapi.ProblemTexts(t.Diagnostics()) }

// Diagnostics reports recently used DNS servers that are not trusted, and pods that receive too many responses.
func (t *Tracker) Diagnostics() []agentapi.Problem { return t.uninspectedResponses.problems() }
