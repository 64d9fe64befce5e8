package peers

import (
	"errors"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
)

// TestCrossNodeRatiosPairTurnsOfOneRound uses a host whose speed changes tenfold. Kith's turn fails in the fastest
// round, so a ratio of medians would be 0.38 instead of 0.50.
func TestCrossNodeRatiosPairTurnsOfOneRound(t *testing.T) {
	bare, kith := &side{key: bareSide, name: "bare"}, &side{key: kithSide, name: "Kith"}
	r := &crossNodeResult{sides: []*side{bare, kith}, loads: crossNodeLoads()[:1]}
	for _, speed := range []float64{2, 4, 20} {
		r.measureRound(t.Context(), func(s *side, _ crossNodeLoad) (turnResult, error) {
			switch {
			case s == bare:
				return turnResult{rate: speed, cpu: 1 / speed}, nil
			case speed == 20:
				return turnResult{}, errors.New("no response")
			}
			return turnResult{rate: speed / 2, cpu: 3 / speed}, nil
		})
	}
	got := regexp.MustCompile(` +`).ReplaceAllString(r.markdown("Host."), " ")
	for _, want := range []string{
		"| TCP stream: Gbit/s | 4 | 1.50 |\n", "| TCP stream: rate | 0.50 (0.50–0.50) |\n", "| TCP stream: CPU | 3.00 (3.00–3.00) |\n",
		"1 of 3 turns failed and are left out: no response",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the output lacks %q:\n%s", want, got)
		}
	}
	if err := r.checkComplete(); err != nil {
		t.Errorf("one failed turn of three: got %v, want nil", err)
	}
	for range 2 {
		r.measureRound(t.Context(), func(*side, crossNodeLoad) (turnResult, error) { return turnResult{}, errors.New("no response") })
	}
	if err := r.checkComplete(); err == nil {
		t.Error("three failed turns of five: got nil, want an error")
	}
}

func TestCrossNodeAcceptsOnlyKnownReleases(t *testing.T) {
	release := artifacts.LatestRelease()
	sides, err := new(crossNodeLab).newSides(release.Commit)
	if err != nil || !slices.ContainsFunc(sides, func(s *side) bool { return s.name == "Kith "+release.Version }) {
		t.Errorf("got %d sides and error %v, want a side for %s", len(sides), err, release.Version)
	}
	if _, err := new(crossNodeLab).newSides("main"); err == nil || !strings.Contains(err.Error(), release.Commit) {
		t.Errorf("got error %v, want the release's commit", err)
	}
}

// TestWireGuardGoDaemonSetFollowsManifest fails if deploy/kith.yaml renames what the benchmark edits.
func TestWireGuardGoDaemonSetFollowsManifest(t *testing.T) {
	set, err := wireGuardGoDaemonSet("../..", bareSide)
	if err != nil {
		t.Fatal(err)
	}
	pod := set.Spec.Template.Spec
	if args := pod.Containers[0].Args; !slices.Contains(args, "--devices=wg0") || pod.NodeSelector[nodeLabel] != bareSide {
		t.Errorf("got arguments %v on nodes %v, want wg0 on the bare side", args, pod.NodeSelector)
	}
	var paths []string
	for _, v := range pod.Volumes {
		if v.HostPath != nil {
			paths = append(paths, v.HostPath.Path)
		}
	}
	if !slices.Contains(paths, controlSocketDir) {
		t.Errorf("got host paths %v, want %s among them", paths, controlSocketDir)
	}
}

func TestEchoCountsResponsesAndReportsLoss(t *testing.T) {
	pair := func() [2]int {
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Close(fds[0]); unix.Close(fds[1]) })
		return fds
	}
	connected := pair()
	if n, err := echo(connected[0], connected[1], udpInFlight, 0); n != 1 || err != nil {
		t.Errorf("without a duration: got %d round trips and error %v, want 1", n, err)
	}
	unanswered := pair()
	if err := unix.SetNonblock(unanswered[0], true); err != nil {
		t.Fatal(err)
	}
	if n, err := echo(unanswered[0], pair()[0], udpInFlight, 0); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("without a response: got %d round trips and error %v, want EAGAIN", n, err)
	}
}

func TestReadCPUClocksOmitsMissingProcesses(t *testing.T) {
	const aboveLargestPID = math.MaxInt32 >> 3
	before := processCPUTime()
	got := readCPUClocks([]int{os.Getpid(), aboveLargestPID})
	if own, after := got[os.Getpid()], processCPUTime(); len(got) != 1 || own < before || own > after {
		t.Errorf("got %v, want only this process, between %s and %s", got, before, after)
	}
}
