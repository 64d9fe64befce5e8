// Package fqdn implements FQDN policies: it adds the IPs that each pod resolves to the nftables sets that the pod's
// domain name rules match.
//
// The inputs are the pods with such rules (Listen), the trusted DNS servers (SetServers), and the responses that a
// DNSTap intercepts. The output is set elements with timeouts (SetWriter).
//
// Invariants:
//   - An IP is in the kernel before the pod receives the response, if the tap holds that response.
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
	grace = time.Minute
	// maxTTL caps the TTL of a DNS record.
	longestBelief = 24 * time.Hour
)

// SetWriter adds elements with timeouts to the kernel's nftables sets, and removes them.
type SetWriter interface {
	Learn(context.Context, map[ruleset.ElementChange]time.Duration) error
	Forget([]ruleset.ElementChange) error
}

// DNSTap intercepts DNS responses to the pods in a filter.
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
	log     *slog.Logger
	sets    SetWriter
	open    OpenTap
	unheard *unheardAnswers
	asked   task.Signal // signals Run that a tap may need to be opened

	mu        sync.Mutex
	listeners map[netip.Addr]compile.Listener
	servers   dns.Audience // the trusted servers; Pods is not set
	logged    dns.Audience // the trusted servers that were last logged
	dnsTap    DNSTap
	cancel    func()                 // stops the tap's Run
	answers   map[string]*podAnswers // keyed by the pod's host interface
	held      map[string]int         // number of entries of all pods, by set name
}

// New returns a Tracker. It trusts every DNS server until SetServers is called.
func New(log *slog.Logger, sets SetWriter, open OpenTap) *Tracker {
	return &Tracker{log: log, sets: sets, open: open, unheard: &unheardAnswers{log: log, at: map[dns.Unheard]time.Time{}},
		servers: dns.Audience{AnyServer: true}, answers: map[string]*podAnswers{}, held: map[string]int{}}
}

// Listen replaces the set of monitored pods, keyed by IP. It removes the learned IPs of pods that are no longer in it.
func (t *Tracker) Listen(to map[netip.Addr]compile.Listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if reflect.DeepEqual(to, t.listeners) || len(to)+len(t.listeners) == 0 {
		return
	}
	for a, was := range t.listeners {
		if to[a].Interface != was.Interface {
			t.forget(was.Interface)
		}
	}
	t.listeners = to
	t.retune()
}

// syncTap opens, updates or closes the tap to match the monitored pods and trusted servers. t.mu must be held.
func (t *Tracker) retune() {
	switch {
	case t.dnsTap == nil:
		t.asked.Notify()
	case len(t.listeners) == 0:
		t.stop()
	default:
		if err := t.tune(t.dnsTap); err != nil {
			t.log.Error("failed to update the DNS tap, reopening it", "error", err)
			t.stop()
			t.asked.Notify()
		}
	}
}

// stopTap cancels the running tap, which runTap then closes.
func (t *Tracker) stop() {
	t.cancel()
	t.dnsTap = nil
}

// removePod deletes the learned IPs of the pod with the given interface, so that the next pod with its IP does not
// inherit them.
func (t *Tracker) forget(pod string) {
	known := t.answers[pod]
	if known == nil {
		return
	}
	if err := t.sets.Forget(slices.Collect(maps.Keys(known.all))); err != nil {
		t.log.Error("failed to remove a pod's DNS-learned IPs; they remain allowed until they expire", "interface", pod, "error", err)
	}
	for e := range known.all {
		known.drop(e)
	}
	delete(t.answers, pod)
}

func (t *Tracker) tune(dnsTap DNSTap) error {
	a := t.servers
	a.Pods = slices.Collect(maps.Keys(t.listeners))
	return dnsTap.Listen(a)
}

// Run runs a tap whenever there are monitored pods, until ctx is canceled. It reopens a tap that fails, and never stops
// the agent. While there is no tap, pods can reach the IPs that they have already resolved, but no new ones.
func (t *Tracker) Run(ctx context.Context) error {
	asked := t.asked.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-asked:
		}
		for ctx.Err() == nil && t.wanted() {
			if err := task.IgnoreCanceled(ctx, t.attend(ctx)); err != nil {
				t.log.Error("DNS tap failed, opening it again", "error", err)
			}
		}
	}
}

func (t *Tracker) wanted() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.listeners) > 0
}

// runTap opens a tap, with retries, and runs it until it fails or is canceled.
func (t *Tracker) attend(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dnsTap, err := task.Retry(ctx, t.log, "DNS response listener", func() (DNSTap, error) { return t.start(cancel) })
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
func (t *Tracker) start(cancel func()) (DNSTap, error) {
	dnsTap, err := t.open(t.hear, t.unheard.note)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.tune(dnsTap); err != nil {
		return nil, errors.Join(err, dnsTap.Close())
	}
	t.dnsTap, t.cancel = dnsTap, cancel
	return dnsTap, nil
}

// handleResponse adds the IPs in a DNS response to the pod's sets. The tap calls it before it delivers the response.
func (t *Tracker) hear(ctx context.Context, pod netip.Addr, told []dns.Telling) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.listeners[pod]
	if !listens {
		return
	}
	now := time.Now()
	known := t.answers[listener.Interface]
	if known == nil {
		known = newPodAnswers(now, t.held)
		t.answers[listener.Interface] = known
	}
	known.names.note(told)
	fresh := map[ruleset.ElementChange]time.Duration{}
	for _, one := range told {
		lifetime := min(one.TTL, longestBelief) + grace
		for _, e := range listener.Lessons(one.Name, one.Address) {
			if !known.room(e, now) || !t.share(known, e, now) {
				known.refused++
			} else if rest, missing := known.note(e, now, lifetime); missing {
				fresh[e] = rest
			}
		}
	}
	known.complain(t.log, pod, now)
	if err := t.write(ctx, known, fresh); err != nil {
		t.log.Error("failed to add DNS-learned IPs to nftables", "pod", pod, "error", err)
	}
}

// Restore rewrites the learned elements of the sets for which lost returns true, with their remaining lifetimes. It
// takes the lock for one pod at a time, so that new responses are delayed only briefly.
func (t *Tracker) Restore(ctx context.Context, lost func(set string) bool) {
	t.mu.Lock()
	byPod := map[string]compile.Listener{}
	for _, listener := range t.listeners {
		byPod[listener.Interface] = listener
	}
	t.mu.Unlock()
	for pod, listener := range byPod {
		if err := t.restoreOne(ctx, listener, lost); err != nil {
			t.log.Error("failed to restore DNS-learned IPs in nftables", "interface", pod, "error", err)
		}
	}
}

func (t *Tracker) restoreOne(ctx context.Context, listener compile.Listener, lost func(set string) bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	known := t.answers[listener.Interface]
	if known == nil {
		return nil
	}
	named := map[string]bool{}
	for _, d := range listener.Domains {
		for _, own := range listener.Addresses {
			named[compile.AnswerElement(d, own, own).Set] = true
		}
	}
	return t.write(ctx, known, known.again(time.Now(), lost, named))
}

// writeElements adds a pod's elements to the kernel with the given timeouts, and marks them as written.
func (t *Tracker) write(ctx context.Context, known *podAnswers, fresh map[ruleset.ElementChange]time.Duration) error {
	if err := t.sets.Learn(ctx, fresh); err != nil {
		return err
	}
	for e := range fresh {
		known.written(e)
	}
	return nil
}

// Problems returns Diagnostics as text.
func (t *Tracker) Problems() []string { return agentapi.ProblemTexts(t.Diagnostics()) }

// Diagnostics reports recently used DNS servers that are not trusted, and pods that receive too many responses.
func (t *Tracker) Diagnostics() []agentapi.Problem { return t.unheard.problems() }
