package history

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func testTime() time.Time { return time.Date(2026, 3, 10, 12, 1, 0, 0, time.UTC) }

func readFixture(t testing.TB) []byte {
	t.Helper()
	data, err := os.ReadFile("testdata/format-1.json")
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// merge calls Merge for a cluster without deleted namespaces.
func merge(a, b History, now time.Time) History {
	return Merge(a, b, now, func(string) bool { return false })
}

func encode(t testing.TB, h History) []byte {
	t.Helper()
	data, err := Encode(h, json.RawMessage(`{"name":"kith","namespace":"shop"}`))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestFormat1FixtureRoundTrips(t *testing.T) {
	h, err := Decode(readFixture(t))
	if err != nil {
		t.Fatal(err)
	}
	if client, server := h.Entries[3].Endpoints(); client.Labels["app"] != "prometheus" || !slices.Contains(server.OmittedLabels, "pod-template-hash") {
		t.Errorf("got client %+v and server %+v", client, server)
	}
	var want bytes.Buffer
	if err := json.Compact(&want, readFixture(t)); err != nil {
		t.Fatal(err)
	}
	if got := encode(t, merge(h, History{}, testTime())); string(got) != want.String() {
		t.Errorf("got\n%s\nwant\n%s", got, &want)
	}
}

func TestDecodeRejectsNewerAndMalformedObjects(t *testing.T) {
	for _, c := range []struct {
		old, replacement string
		want             error
	}{
		{`"formatVersion": 1`, `"formatVersion": 3, "entries": "elsewhere"`, ErrNewerFormat},
		{`"formatVersion": 1`, `"formatVersion": 2, "compressed": "AAAA"`, ErrMalformed},
		{`"formatVersion": 1,`, ``, ErrMalformed},
		{`"peer": "APIServer"`, `"peer": "missing"`, ErrMalformed},
		{`"app": "web"`, `"app": "\u001b[2J"`, ErrMalformed},
		{`"node-1"`, `"node\n1"`, ErrMalformed},
		{`"AgentDown"`, `"Other"`, ErrMalformed},
		{`"192.0.2.10/32"`, `""`, ErrMalformed},
	} {
		if _, err := Decode(bytes.Replace(readFixture(t), []byte(c.old), []byte(c.replacement), 1)); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.replacement, err, c.want)
		}
	}
}

func FuzzDecodedHistoryCanBeMergedAndStored(f *testing.F) {
	f.Add(readFixture(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := Decode(data)
		if err != nil {
			return
		}
		h.Coverage(testTime())
		if stored, err := Encode(merge(h, h, testTime()), json.RawMessage("{}")); err == nil && len(stored) > MaxBytes {
			t.Errorf("got %d bytes", len(stored))
		}
	})
}

func randomHistory(r *rand.Rand, entries, gaps int) History {
	randomTime := func() time.Time { return testTime().Add(-time.Duration(r.Int64N(int64(Retention + 48*time.Hour)))) }
	workload := func(namespace string) Endpoint {
		return PodEndpoint(namespace, fmt.Sprint("app", r.IntN(4)), "", map[string]string{"role": fmt.Sprint(r.IntN(2))})
	}
	h := History{Since: randomTime(), CompleteUntil: randomTime(), Namespaces: map[string]Namespace{
		"shop": {Labels: map[string]string{"team": fmt.Sprint(r.IntN(3))}, ObservedAt: randomTime()},
	}}
	for range entries {
		e := Entry{
			Subject: workload("shop"), Peer: workload("other"), Direction: Egress, Protocol: "TCP", Port: uint16(r.IntN(1 + entries/20)),
			Verdict: []Verdict{Allowed, Denied}[r.IntN(2)], Answered: r.IntN(2) == 0, Unanswered: true, Repeated: r.IntN(2) == 0, LongLived: true,
			FirstSeen: randomTime(),
		}
		e.LastSeen = Later(e.FirstSeen, randomTime())
		if entries < 100 {
			e.Peer, e.Services = Endpoint{Kind: KindExternal, Name: Wildcard}, []string{fmt.Sprint("shop/s", r.IntN(6))}
			for range 6 {
				e.PeerCIDRs = append(e.PeerCIDRs, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(r.IntN(3)), byte(r.IntN(3)), byte(r.IntN(9))}), 32))
			}
		}
		h.Entries = append(h.Entries, e)
	}
	for range gaps {
		from := randomTime()
		h.Gaps = append(h.Gaps, Gap{
			Node: fmt.Sprint("node-", r.IntN(5)), Cause: []Cause{CauseAgentDown, CauseEventsLost}[r.IntN(2)], From: from, Until: from.Add(time.Duration(r.IntN(600)) * time.Minute),
		})
	}
	return h
}

func TestMergeIsIdempotentBoundedAndLosesNothingSilently(t *testing.T) {
	for seed := range testscale.Seeds(t, 20) {
		r := rand.New(rand.NewPCG(seed, 0))
		entries := r.IntN(40)
		if seed == 0 {
			entries = 700
		}
		a, b := randomHistory(r, entries, r.IntN(60)), randomHistory(r, entries, r.IntN(60))
		a, b = merge(a, History{}, testTime()), merge(b, History{}, testTime())
		merged := merge(a, b, testTime())
		stored := encode(t, merged)
		for name, other := range map[string]History{"swapped": merge(b, a, testTime()), "repeated": merge(merged, b, testTime())} {
			if !bytes.Equal(encode(t, other), stored) {
				t.Fatalf("seed %d: the %s merge has a different result", seed, name)
			}
		}
		if _, err := Decode(stored); err != nil || len(stored) > MaxBytes {
			t.Fatalf("seed %d: got %d bytes and error %v", seed, len(stored), err)
		}
		byKey := map[string]Entry{}
		for _, e := range merged.Entries {
			byKey[e.Key()] = e
		}
		mustBeGaps := slices.Concat(a.Gaps, b.Gaps)
		for _, e := range slices.Concat(a.Entries, b.Entries) {
			kept, isKept := byKey[e.Key()]
			switch {
			case e.LastSeen.Before(testTime().Add(-Retention)):
			case !isKept:
				mustBeGaps = append(mustBeGaps, OverflowGap(e))
			case !reflect.DeepEqual(kept.Merge(e), kept):
				t.Fatalf("seed %d: %+v does not represent %+v", seed, kept, e)
			}
		}
		for _, g := range mustBeGaps {
			if g.Until.After(testTime().Add(-Retention)) && !slices.ContainsFunc(merged.Gaps, func(m Gap) bool { return m.Contains(g) }) {
				t.Fatalf("seed %d: the gap %+v is missing", seed, g)
			}
		}
	}
}

func TestFloodOfEntriesEvictsNothing(t *testing.T) {
	h, _ := Decode(readFixture(t))
	var flood History
	for port := range uint16(MaxEntries + 200) {
		e := h.Entries[1+2*(port%2)]
		e.Port, e.FirstSeen, e.LastSeen = 10000+port, testTime(), testTime()
		flood.Entries = append(flood.Entries, e)
	}
	h.Entries = slices.Delete(h.Entries, 2, 3) // the scan
	merged := merge(h, flood, testTime())
	for _, e := range h.Entries {
		if !slices.ContainsFunc(merged.Entries, func(m Entry) bool { return m.Key() == e.Key() }) {
			t.Errorf("%s was evicted", e.Key())
		}
	}
}

func TestEntriesAndGapsExpire(t *testing.T) {
	h, _ := Decode(readFixture(t))
	if got := merge(h, History{}, testTime().Add(Retention)); len(got.Entries) != 3 || len(got.Gaps) != 1 {
		t.Errorf("got %d entries and %d gaps, want those of the last day", len(got.Entries), len(got.Gaps))
	}
	if got := merge(h, History{}, testTime().Add(Retention+RefreshInterval)); len(got.Entries)+len(got.Gaps)+len(got.Namespaces) > 0 {
		t.Errorf("got %+v, want nothing", got)
	}
}

func TestCoverageReportsOngoingGapsAndStoppedRecording(t *testing.T) {
	h, _ := Decode(readFixture(t))
	c := h.Coverage(testTime())
	if c.Stale || !c.Since.Equal(h.Since) || !c.Until.Equal(h.CompleteUntil) || c.Gaps[0].Ongoing || !c.Gaps[1].Ongoing || !c.Gaps[1].Until.Equal(testTime()) {
		t.Errorf("got %+v", c)
	}
	now := testTime().Add(Retention - 24*time.Hour)
	c = h.Coverage(now)
	if want := (Gap{Cause: CauseStopped, From: h.CompleteUntil, Until: now, Ongoing: true}); !c.Stale || !c.Since.Equal(now.Add(-Retention)) || len(c.Gaps) != 2 || c.Gaps[1] != want {
		t.Errorf("got %+v", c)
	}
	h.CompleteUntil = time.Time{}
	if c = h.Coverage(testTime()); !c.Until.Equal(c.Since) {
		t.Errorf("got %+v before the first check, want an empty period", c)
	}
}

func TestPodEndpointIsStableAcrossRolloutsAndRuns(t *testing.T) {
	for _, c := range []struct{ pod, workload, labels, want string }{
		{"web-5d8f-x7k2p", "Deployment/web", "app=web pod-template-hash=5d8f app.kubernetes.io/version=2", "shop/Deployment/web app=web app.kubernetes.io/version pod-template-hash"},
		{"backup-29012345-x7k2p", "Job/backup-29012345", "batch.kubernetes.io/job-name=backup-29012345", "shop/CronJob/backup batch.kubernetes.io/job-name"},
		{"migrate-b2c4d-x7k2p", "Job/migrate-b2c4d", "batch.kubernetes.io/job-name=migrate-b2c4d", "shop/Job/migrate-* batch.kubernetes.io/job-name"},
		{"runner-x7k2p", "", "app=ci", "shop/Pod/runner-* app=ci"},
		{"kafka-2", "", "", "shop/Pod/kafka"},
	} {
		labels := map[string]string{}
		for pair := range strings.FieldsSeq(c.labels) {
			key, value, _ := strings.Cut(pair, "=")
			labels[key] = value
		}
		if got := PodEndpoint("shop", c.pod, c.workload, labels).Key(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
