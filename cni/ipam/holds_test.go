package ipam

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

// holdLab is a store with the five IPs 10.1.0.2 to 10.1.0.6, among nodes that a test can silence.
type holdLab struct {
	*testing.T
	store   *Store
	journal memoryJournal
	silent  []string
}

func inHoldLab(t *testing.T, test func(*holdLab)) {
	synctest.Test(t, func(t *testing.T) {
		l := &holdLab{T: t}
		l.restart()
		test(l)
	})
}

func (l *holdLab) restart() {
	l.store = openMemoryStore(l.T, &l.journal, "10.1.0.0/29")
	l.store.SetUnsyncedNodesFunc(func() []string { return l.silent })
}

func (l *holdLab) add(id string) string { return mustAllocate(l.T, l.store, id) }
func (l *holdLab) del(id string)        { mustRelease(l.T, l.store, id) }

// requireChurnOver starts and deletes ten pods, one after the other, and checks the set of their IPs.
func (l *holdLab) requireChurnOver(want ...string) {
	l.Helper()
	var got []string
	for range 10 {
		got = append(got, l.add("stranger"))
		l.del("stranger")
		time.Sleep(time.Second)
	}
	slices.Sort(got)
	if got = slices.Compact(got); !slices.Equal(got, want) {
		l.Fatalf("got the IPs %v, want %v", got, want)
	}
}

func TestHeldIPStaysHeldAcrossRestarts(t *testing.T) {
	silence := func(l *holdLab) { l.silent = []string{"n2"} }
	del, restart := func(l *holdLab) { l.del("trusted") }, (*holdLab).restart
	wait := func(*holdLab) { time.Sleep(time.Hour) }
	startOther := func(l *holdLab) { l.add("other"); l.del("other") }
	for name, tt := range map[string]struct {
		steps []func(*holdLab)
		want  []string
	}{
		"deleted during the silence":   {[]func(*holdLab){silence, wait, del, wait}, []string{"10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6"}},
		"restarts before the hold":     {[]func(*holdLab){del, restart, restart, silence, wait}, []string{"10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6"}},
		"restarts after the hold":      {[]func(*holdLab){silence, startOther, del, wait, startOther, restart, restart}, []string{"10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6"}},
		"deleted before it is noticed": {[]func(*holdLab){del, startOther, silence}, []string{"10.1.0.4", "10.1.0.5", "10.1.0.6"}},
		"deleted long before":          {[]func(*holdLab){del, wait, startOther, restart, silence}, []string{"10.1.0.2", "10.1.0.4", "10.1.0.5", "10.1.0.6"}},
	} {
		t.Run(name, func(t *testing.T) {
			inHoldLab(t, func(l *holdLab) {
				l.add("trusted")
				for _, step := range tt.steps {
					step(l)
				}
				l.requireChurnOver(tt.want...)
			})
		})
	}
}

func TestEachSilenceHasItsOwnHold(t *testing.T) {
	inHoldLab(t, func(l *holdLab) {
		l.add("first")
		l.silent = []string{"dead"}
		l.add("second")
		l.silent = []string{"dead", "stopped"}
		l.del("first")
		l.del("second")
		l.requireChurnOver("10.1.0.4", "10.1.0.5", "10.1.0.6")

		l.silent = []string{"dead"}
		if err := l.store.UpdateHolds(); err != nil {
			l.Fatal(err)
		}
		l.restart()
		l.requireChurnOver("10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6")
		l.silent = nil
		l.requireChurnOver("10.1.0.2", "10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6")
	})
}

func TestPodsStartWhenOnlyHeldIPsAreFree(t *testing.T) {
	inHoldLab(t, func(l *holdLab) {
		pods := []string{"a", "b", "c", "d", "e"}
		for _, id := range pods {
			l.add(id)
		}
		l.del("c")
		l.silent = []string{"n2"}
		l.requireChurnOver("10.1.0.4")
		for _, id := range pods {
			l.del(id)
		}
		l.requireChurnOver("10.1.0.2", "10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6")
		for _, id := range pods {
			if err := l.store.Available(); err != nil {
				l.Fatal(err)
			}
			l.add(id)
		}
	})
}

func TestUnchangedHoldsAreNotWrittenAgain(t *testing.T) {
	inHoldLab(t, func(l *holdLab) {
		l.silent = []string{"n2"}
		l.add("a")
		before := len(l.journal.data)
		if err := l.store.UpdateHolds(); err != nil || len(l.journal.data) != before {
			l.Errorf("got the error %v and %d new bytes, want neither", err, len(l.journal.data)-before)
		}
	})
}

// An older agent rejects an unknown operation, and ignores an unknown field.
func TestJournalWithHoldsOpensAfterARollback(t *testing.T) {
	inHoldLab(t, func(l *holdLab) {
		l.add("a")
		l.add("b")
		l.del("a")
		l.silent = []string{"n2"}
		l.add("c")
		l.restart()
		l.del("b")
		l.silent = nil
		l.add("d")
		var asOlderAgentReads []byte
		for line := range bytes.Lines(l.journal.data) {
			var e entryV1
			if err := json.Unmarshal(line[9:], &e); err != nil || !slices.Contains([]string{"kith-ipam", "put", "commit", "free", "queue"}, e.Op) || e.Version > 1 {
				l.Fatalf("got the line %s and the error %v, want an entry of version 1", line, err)
			}
			e.Time, e.Holds = time.Time{}, nil
			stripped, _ := encodeLine(e.toEntry())
			asOlderAgentReads = append(asOlderAgentReads, stripped...)
		}
		got, err := parseJournal(asOlderAgentReads)
		if err != nil {
			l.Fatal(err)
		}
		got.recentlyFreed = l.store.state.recentlyFreed
		expectEqualState(l.T, l.store.state, got)
	})
}

func TestOnlyAnIPOfAnEarlierPodCountsAsReused(t *testing.T) {
	var journal memoryJournal
	s := openMemoryStore(t, &journal, "10.1.0.0/30", "fd00::/64")
	mustAllocate(t, s, "a")
	if got := s.Reused(kithtest.Addrs("10.1.0.2", "fd00::2")); len(got) > 0 {
		t.Errorf("first pod: got the reused IPs %v, want none", got)
	}
	mustRelease(t, s, "a")
	s = openMemoryStore(t, &journal, "10.1.0.0/30", "fd00::/64")
	mustAllocate(t, s, "b")
	if got, want := s.Reused(kithtest.Addrs("10.1.0.2", "fd00::3")), kithtest.Addrs("10.1.0.2"); !slices.Equal(got, want) {
		t.Errorf("after a restart: got the reused IPs %v, want %v", got, want)
	}
}

// A dead Node's hold must not turn the order of reuse around: a second node's silence is noticed only after seven seconds.
func TestJustFreedIPIsNotReusedFirstBesideADeadNode(t *testing.T) {
	inHoldLab(t, func(l *holdLab) {
		old := []string{"a", "b", "c", "d", "e"}
		for _, id := range old {
			l.add(id)
		}
		l.silent = []string{"dead"}
		for _, id := range old {
			l.del(id)
		}
		time.Sleep(24 * time.Hour)
		trusted := l.add("trusted")
		l.del("trusted")
		if got := l.add("stranger"); got == trusted {
			l.Errorf("got %s, which was freed just now, want an IP that has been free for a day", got)
		}
	})
}
