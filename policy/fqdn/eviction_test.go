package fqdn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// boundedSets is a fake SetWriter with the kernel's size limit. It keeps expired elements until the test clears them.
type smallSets map[string]map[ruleset.ElementChange]time.Time

func (p smallSets) Learn(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	for e, lifetime := range elements {
		set := p[e.Set]
		if set == nil {
			set = map[ruleset.ElementChange]time.Time{}
			p[e.Set] = set
		}
		if _, there := set[e]; !there && len(set) >= ruleset.LearnedSize {
			return errors.New("the set is full")
		}
		set[e] = time.Now().Add(lifetime)
	}
	return nil
}

func (p smallSets) Forget(elements []ruleset.ElementChange) error {
	for _, e := range elements {
		delete(p[e.Set], e)
	}
	return nil
}

// TestFullSetEvictsFromLargestPods checks that pods with few entries can still learn all their IPs after other pods
// have filled a set, and that the large pods can learn again once their entries expire.
func TestPodsShareASet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domain, pods, greedy = policy.Domain("*.example.com"), 24, 20
		p := smallSets{}
		l := New(slog.New(slog.DiscardHandler), p, nil)
		listeners := map[netip.Addr]compile.Listener{}
		at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(i)}) }
		for i := range pods {
			listeners[at(i)] = compile.Listener{Interface: fmt.Sprint("kith", i), Addresses: []netip.Addr{at(i)}, Domains: []policy.Domain{domain}}
		}
		l.Listen(listeners)
		knows := func(pod int, told []dns.Telling) (n int) {
			for _, x := range told {
				if _, ok := p[compile.AnswerElement(domain, at(pod), x.Address).Set][compile.AnswerElement(domain, at(pod), x.Address)]; ok {
					n++
				}
			}
			return n
		}
		for i := range greedy {
			for begin := 0; begin < maxAnswers; begin += 64 {
				l.hear(t.Context(), at(i), flood(begin, 64))
			}
		}
		for i := greedy; i < pods; i++ {
			for _, told := range [][]dns.Telling{flood(0, 500), flood(1000, 1)} {
				if l.hear(t.Context(), at(i), told); knows(i, told) != len(told) {
					t.Fatalf("pod %d knows %d of the %d addresses in its answers", i, knows(i, told), len(told))
				}
			}
		}
		for i := range greedy {
			if n := knows(i, flood(0, maxAnswers)); n < 2500 || l.answers[fmt.Sprint("kith", i)].held[compile.AnswerElement(domain, at(i), at(i)).Set] != n {
				t.Errorf("greedy pod %d knows %d addresses, as is counted: %v", i, n, l.answers[fmt.Sprint("kith", i)].held)
			}
		}
		time.Sleep(grace + time.Second)
		for _, set := range p {
			clear(set) // simulate the kernel's garbage collection
		}
		if l.hear(t.Context(), at(0), flood(0, maxAnswers)); knows(0, flood(0, maxAnswers)) != maxAnswers {
			t.Errorf("when all is over, a pod learns %d addresses", knows(0, flood(0, maxAnswers)))
		}
		l.Listen(nil)
		if len(l.held) > 0 || len(l.answers) > 0 {
			t.Errorf("without pods, %v is held", l.held)
		}
	})
}
