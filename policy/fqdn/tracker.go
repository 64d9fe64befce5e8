// Package fqdn tells the kernel which addresses the domain names in policies stand for, as each pod is answered.
//
// Input: the pods whose policies name domains (Listen), the name servers that pods are to ask (SetServers), and what those
// answer, heard by a DNSTap. Output: elements with a lifetime, in the sets that rules look up (SetWriter).
//
// Invariants: the kernel has an address before the pod that asked has the answer; an address lasts as long as the answer
// that lasts longest; what one pod is answered takes no room from others; a pod at an address has nothing of the pod before.
//
// Out of scope: how answers are held back and read (policy/dns, policy/dns/tap), and which rules look sets up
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
	// grace is how much longer than an answer says an address is believed: a pod takes its time from asking to connecting.
	grace = time.Minute
	// longestBelief bounds that.
	longestBelief = 24 * time.Hour
)

// SetWriter puts elements into the kernel's sets, each for so long, and takes them out.
type SetWriter interface {
	Learn(context.Context, map[ruleset.ElementChange]time.Duration) error
	Forget([]ruleset.ElementChange) error
}

// DNSTap hears what name servers answer to some pods.
type DNSTap interface {
	Listen(dns.Audience) error
	Run(context.Context) error
	Close() error
}

// OpenTap opens a DNSTap. It calls hear before a pod has an answer, and unheard for some of those that pass unheard.
type OpenTap func(hear dns.Hear, unheard func(dns.Unheard)) (DNSTap, error)

// Tracker writes to the kernel what names stand for, as each pod is answered. On a node without pods whose policies name
// domains it does nothing at all.
type Tracker struct {
	log     *slog.Logger
	sets    SetWriter
	open    OpenTap
	unheard *unheardAnswers
	asked   task.Signal // there is somebody to hear

	mu        sync.Mutex
	listeners map[netip.Addr]compile.Listener
	servers   dns.Audience // without those who listen
	logged    dns.Audience // the servers, as the log has them
	dnsTap    DNSTap
	cancel    func()                 // ends the Run of the tap
	answers   map[string]*podAnswers // by the pod's interface
	held      map[string]int         // how much of each set they hold together
}

// New makes a Tracker. Until SetServers is called it hears every name server.
func New(log *slog.Logger, sets SetWriter, open OpenTap) *Tracker {
	return &Tracker{log: log, sets: sets, open: open, unheard: &unheardAnswers{log: log, at: map[dns.Unheard]time.Time{}},
		servers: dns.Audience{AnyServer: true}, answers: map[string]*podAnswers{}, held: map[string]int{}}
}

// Listen hears what is answered to exactly these pods from now on.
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

// retune has the tap hear whom it should. It is opened when there is somebody to hear, and closed when there is not.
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

// stop has the tap closed.
func (t *Tracker) stop() {
	t.cancel()
	t.dnsTap = nil
}

// forget drops what a pod was answered: the next pod at its address was answered nothing yet.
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

// Run hears while there are listeners, until ctx ends. Without it nothing else of the agent stops: pods reach what they were
// answered before, and no new names.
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

// attend hears until the tap fails or ctx ends.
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

// start opens a tap that hears all who are to be heard.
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

// hear is called before the pod has the answer.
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

// Restore writes again what sets have lost, for the time that is left. Answers that come meanwhile wait for one pod's.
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

// write puts some of a pod's answers into the kernel, each for so long.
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
