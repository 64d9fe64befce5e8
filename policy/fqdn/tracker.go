// Package fqdn implements FQDN policies: it adds the IPs that each pod resolves to the nftables sets that the pod's
// domain name rules match.
//
// The inputs are the pods that have domain name rules (SetClients), the trusted DNS servers (SetServers), and the
// responses that a DNSTap intercepts. The output is set elements with timeouts (SetWriter).
//
// Invariants:
//   - If the tap delays a response for inspection, the response's IPs are in the kernel before the pod receives it.
//   - An IP stays allowed until the longest-lived record for it expires.
//   - One pod's responses cannot crowd out those of other pods, nor one namespace's those of other namespaces.
//   - With PersistAnswers, the next agent knows the pods' recent answers.
//   - With KeepIdleConnections, an open connection stays allowed while its rule and its conntrack entry exist. It never
//     extends the time in which the pod may open new connections.
//   - A new pod inherits nothing from a previous pod with the same IP.
//
// Out of scope: intercepting and parsing responses (policy/fqdn/tap, policy/fqdn/dns), and the rules that use the sets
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

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// SetWriter adds elements with timeouts to the kernel's nftables sets, lists them and removes them.
type SetWriter interface {
	AddWithTimeout(context.Context, map[ruleset.ElementChange]time.Duration) error
	Delete([]ruleset.ElementChange) error
	// RemainingTimeouts returns the elements of a set with their remaining lifetimes. It may be called concurrently
	// with the other methods.
	RemainingTimeouts(set string) (map[ruleset.ElementChange]time.Duration, error)
}

// DNSTap intercepts DNS responses to pods. SetFilter sets the pods to monitor and the DNS servers to trust.
type DNSTap interface {
	SetFilter(dns.CaptureFilter) error
	Run(context.Context) error
	// CatchUp waits until the responses that pods have already received are inspected.
	CatchUp(context.Context)
	// Withhold drops the responses for the given names of each pod IP, until the next tap runs or the timeout passes.
	Withhold(names map[netip.Addr][]policy.Domain, timeout time.Duration) error
	Close() error
}

// OpenTap opens a DNSTap. The tap calls onResponse before it delivers a response, and onMissed for a sample of the
// responses that it did not inspect.
type OpenTap func(onResponse dns.ResponseFunc, onMissed func(dns.MissedResponse)) (DNSTap, error)

// Tracker writes the IPs that pods resolve to the kernel's sets. It opens a DNSTap only while it monitors a pod.
type Tracker struct {
	log             *slog.Logger
	sets            SetWriter
	openTap         OpenTap
	missedResponses *missedResponses
	trimNeeded      task.Signal        // signals Run that a count in newIPsBySet has reached trimInterval
	tapNeeded       task.Signal        // signals Run that a tap may need to be opened
	podAdded        task.Signal        // signaled when a pod becomes monitored
	saveNeeded      task.Signal        // signals Run that unsaved has become true
	save            func([]byte) error // nil unless PersistAnswers was called
	conntrack       ConntrackTable     // nil unless KeepIdleConnections was called

	mu              sync.Mutex
	monitoredPods   map[netip.Addr]compile.DNSClient
	trustedServers  dns.CaptureFilter // the trusted DNS servers; the Pods field is unused
	loggedServers   dns.CaptureFilter // the trusted servers that were last logged
	dnsTap          DNSTap
	cancelTap       func()               // stops the tap's Run
	podCaches       map[string]*podCache // keyed by the pod's host interface
	newIPsBySet     map[string]int       // IPs learned since each shared set of open connections was last trimmed
	namespaceCaches map[string]*namespaceCache
	counts          entryCounts         // of all pods
	savedPods       map[string]savedPod // from the previous agent, for pods that are not monitored yet; keyed by interface
	unsaved         bool                // the answers or the monitored pods have changed since they were saved
}

// New returns a Tracker. It trusts every DNS server until SetServers is called.
func New(log *slog.Logger, sets SetWriter, open OpenTap) *Tracker {
	return &Tracker{log: log, sets: sets, openTap: open, missedResponses: &missedResponses{log: log, lastSeen: map[missedResponse]time.Time{}},
		trustedServers: dns.CaptureFilter{AnyServer: true}, podCaches: map[string]*podCache{}, namespaceCaches: map[string]*namespaceCache{},
		newIPsBySet: map[string]int{}}
}

// SetClients replaces the set of monitored pods with pods, which is keyed by pod IP. It removes the learned IPs of pods
// that are no longer monitored, and applies a pod's recent answers to the domains that it has gained.
func (t *Tracker) SetClients(pods map[netip.Addr]compile.DNSClient) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if reflect.DeepEqual(pods, t.monitoredPods) || len(pods)+len(t.monitoredPods) == 0 {
		return
	}
	var removed []ruleset.ElementChange
	before := t.monitoredPods
	for a, was := range before {
		if is, monitored := pods[a]; !monitored || is.Interface != was.Interface {
			removed = append(removed, t.removePod(was.Interface)...)
		}
	}
	t.removeFromKernel(removed)
	t.monitoredPods = pods
	t.replayAnswers(before)
	t.markUnsaved()
	t.syncTap()
	for a := range pods {
		if _, monitored := before[a]; !monitored {
			t.podAdded.Notify()
			break
		}
	}
}

// HasClients reports whether the DNS responses of any pod are inspected.
func (t *Tracker) HasClients() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.monitoredPods) > 0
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

// cacheOf returns the cache of a monitored pod, and creates it on first use.
func (t *Tracker) cacheOf(client compile.DNSClient, now time.Time) *podCache {
	if cache := t.podCaches[client.Interface]; cache != nil {
		return cache
	}
	namespace := t.namespaceCaches[client.Namespace]
	if namespace == nil {
		namespace = &namespaceCache{name: client.Namespace}
		t.namespaceCaches[client.Namespace] = namespace
	}
	cache := newPodCache(now, namespace, &t.counts)
	t.podCaches[client.Interface], namespace.pods = cache, append(namespace.pods, cache)
	return cache
}

// removePod deletes the cache of the pod with the given interface. It returns the pod's elements, which the caller must
// remove from the kernel, so that the next pod with its IP does not inherit them.
func (t *Tracker) removePod(pod string) []ruleset.ElementChange {
	cache := t.podCaches[pod]
	if cache == nil {
		return nil
	}
	elements := slices.Collect(maps.Keys(cache.entries))
	for _, e := range elements {
		cache.remove(e)
	}
	delete(t.podCaches, pod)
	namespace := cache.namespace
	if namespace.pods = slices.DeleteFunc(namespace.pods, func(c *podCache) bool { return c == cache }); len(namespace.pods) == 0 {
		delete(t.namespaceCaches, namespace.name)
	}
	return elements
}

func (t *Tracker) applyFilter(dnsTap DNSTap) error {
	filter := t.trustedServers
	filter.Pods, filter.Namespaces = slices.Collect(maps.Keys(t.monitoredPods)), map[netip.Addr]string{}
	for address, client := range t.monitoredPods {
		filter.Namespaces[address] = client.Namespace
		if client.RecordOnly {
			filter.UndelayedIPs = append(filter.UndelayedIPs, address)
		}
	}
	return dnsTap.SetFilter(filter)
}

// Run keeps a DNS tap running whenever there are monitored pods, until ctx is canceled. If the tap fails, Run opens a
// new one instead of returning an error, so the failure does not stop the agent. While there is no tap, pods can reach
// the IPs that they have already resolved, but no new IPs.
func (t *Tracker) Run(ctx context.Context) error {
	tapNeeded := t.tapNeeded.Subscribe()
	var helpers sync.WaitGroup
	if t.save != nil {
		defer t.saveAnswers() // runs last, when the tap has stopped
		helpers.Go(func() { t.saveWhenNeeded(ctx) })
	}
	defer helpers.Wait()
	helpers.Go(func() { t.maintainOpenConnections(ctx) })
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
func (t *Tracker) runTap(agentCtx context.Context) error {
	ctx, cancel := context.WithCancel(agentCtx)
	defer cancel()
	dnsTap, err := task.Retry(ctx, t.log, "DNS response listener", func() (DNSTap, error) { return t.startTap(cancel) })
	if err != nil {
		return err
	}
	err = dnsTap.Run(ctx)
	t.mu.Lock()
	t.dnsTap = nil
	t.mu.Unlock()
	if agentCtx.Err() != nil {
		t.withholdUntilNextAgent(dnsTap)
	}
	return errors.Join(err, dnsTap.Close())
}

// startTap opens a tap and gives it the current filter.
func (t *Tracker) startTap(cancel func()) (DNSTap, error) {
	dnsTap, err := t.openTap(t.handleResponse, t.recordMissed)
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

// recordMissed records a response that the tap did not inspect, if a rule depends on the pod's responses.
func (t *Tracker) recordMissed(missed dns.MissedResponse) {
	t.mu.Lock()
	pod := t.monitoredPods[missed.Pod]
	t.mu.Unlock()
	if !pod.RecordOnly {
		t.missedResponses.record(missedResponse{missed, pod.Namespace})
	}
}

// Problems reports recently used DNS servers that are not trusted, and pods that receive too many responses.
func (t *Tracker) Problems() []agentapi.Problem { return t.missedResponses.problems() }
