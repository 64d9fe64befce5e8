package agentapi

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

func readPublicationFixture(t testing.TB) string {
	text, err := os.ReadFile("testdata/publication-v1.json")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestPublicationOfVersion1StaysReadable reads a stored publication. Never regenerate its file.
func TestPublicationOfVersion1StaysReadable(t *testing.T) {
	r, err := ParsePublication(readPublicationFixture(t))
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(r.Node, " ", r.Ready, " ", r.Claim.SigningKey, " ", r.Totals().Confirmed, r.Totals().UnconfirmedPeers, r.Audit.Clock, r.Problems)
	if want := "home true c2lnbmluZw== 1 [hub] 2026-03-04 05:07:07 +0000 UTC [node hub: the hub does not respond at 192.0.2.1:51820]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestParsePublicationRejectsWhatItCannotInterpret(t *testing.T) {
	for text, want := range map[string]string{
		`{"version":2,"report":"other"}`:        "format version 2",
		`{}`:                                    "format version 0",
		`{"version":1,"report":{"ready":true}}`: "no summary",
		``:                                      "unexpected end",
		strings.Repeat(" ", maxPublicationBytes+1): "the limit",
	} {
		if _, err := ParsePublication(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: got %v, want an error with %q", text, err, want)
		}
	}
}

func TestPublicationOfLargeReportFitsAndKeepsErrors(t *testing.T) {
	r := Report{Node: "n", Reasons: []string{strings.Repeat("é", 1<<20)}}
	for i := range 5000 {
		name := fmt.Sprintf("%0253d", i)
		r.Members, r.Peers = append(r.Members, Member{Node: name}), append(r.Peers, Peer{Node: name})
		r.Audit.Windows = append(r.Audit.Windows, EnforcementWindow{Policy: name})
		r.Diagnostics = append(r.Diagnostics, Problem{Severity: SeverityWarning, Object: "pod " + name, Detail: strings.Repeat("<", 2000)})
	}
	r.Diagnostics = append(r.Diagnostics, Problem{Severity: SeverityError, Detail: "last"})
	text, err := r.Publication()
	if err != nil {
		t.Fatal(err)
	}
	got, err := ParsePublication(text)
	if err != nil || got.Diagnostics[0].Detail != "last" || !got.Summary.Truncated || got.Summary.Tunnels != 5000 {
		t.Errorf("got %.200s (%v), want a truncated summary that starts with the error", text, err)
	}
	if len(r.Diagnostics[0].Detail) != 2000 {
		t.Error("Publication modified its receiver")
	}
}

func TestOnlyRespondingPeersAreConfirmed(t *testing.T) {
	r := Report{
		Node:        "self",
		Members:     []Member{{Node: "no-tunnel"}, {Node: "responds"}, {Node: "self"}},
		Peers:       []Peer{{Node: "new"}, {Node: "responds"}, {Node: "silent"}, {Node: "unprobed"}},
		TunnelPaths: []TunnelPath{{Node: "new"}, {Node: "responds", RoundTrip: 1}, {Node: "silent", RoundTrip: 1, SilentSince: time.Unix(1, 0)}},
	}
	for _, s := range []Summary{r.Totals(), r.Summarize().Totals()} {
		if want := []string{"new", "silent", "unprobed", "no-tunnel"}; s.Confirmed != 1 || !slices.Equal(s.UnconfirmedPeers, want) {
			t.Errorf("got %d confirmed and %q, want 1 and %q", s.Confirmed, s.UnconfirmedPeers, want)
		}
	}
}

func FuzzParsePublication(f *testing.F) {
	f.Add(readPublicationFixture(f))
	f.Fuzz(func(t *testing.T, text string) {
		r, err := ParsePublication(text)
		if err != nil {
			return
		}
		if again, err := r.Publication(); err == nil {
			if _, err := ParsePublication(again); err != nil {
				t.Errorf("cannot read %q back: %v", again, err)
			}
		}
	})
}
