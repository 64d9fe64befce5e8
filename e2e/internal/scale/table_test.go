package scale

import (
	"strings"
	"testing"
	"time"
)

func TestResultsTableShowsMedianAndRange(t *testing.T) {
	var out strings.Builder
	columns := []results{{rowRSS: {90, 70.25, 120}, rowIdleCPU: {0.5}}, {rowRSS: {200}}}
	if err := writeTable(&out, Options{Sizes: []int{100, 1000}}, columns); err != nil {
		t.Fatal(err)
	}
	want := `| | 100 nodes | 1000 nodes |
| --- | ---: | ---: |
| Running: RSS MiB | 90 (70.2–120) | 200 |
| Idle: % of a core | 0.50 | – |
`
	if _, got, _ := strings.Cut(out.String(), "\n\n"); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestQuantileUsesNearestRank(t *testing.T) {
	var samples []float64
	for n := 200; n > 0; n-- {
		samples = append(samples, float64(n))
	}
	if p50, p99 := quantile(samples, 0.5), quantile(samples, 0.99); p50 != 100 || p99 != 198 {
		t.Errorf("p50 is %v and p99 %v, want 100 and 198", p50, p99)
	}
}

func TestPolicyEditLatencyIsMeasuredToLastNftablesCommit(t *testing.T) {
	commits := make(chan nftCommit, 3)
	commits <- nftCommit{at: time.Unix(1, 0), newElements: []byte{0, 80}}
	commits <- nftCommit{at: time.Unix(2, 0), newElements: []byte{1, 187}}
	commits <- nftCommit{at: time.Unix(3, 0)}
	if at, err := awaitElement(commits, []byte{1, 187}); err != nil || at.Unix() != 3 {
		t.Errorf("the edit ends at %d (%v), want 3", at.Unix(), err)
	}
	commits <- nftCommit{at: time.Unix(4, 0), newElements: []byte{0, 80}}
	close(commits)
	if _, err := awaitElement(commits, []byte{1, 187}); err == nil {
		t.Error("another change's commit was taken for the edit")
	}
}
