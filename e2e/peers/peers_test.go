package peers

import (
	"errors"
	"math"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
)

func TestFormatCellShowsMedianAndRange(t *testing.T) {
	for want, numbers := range map[string][]float64{
		"–": nil, "0.47": {0.47}, "0.47 (0.46–0.52)": {0.52, 0.46, 0.47}, "0": {0, 0}, "7100 (146–7100)": {7100, 146, 7100},
		"stays open": {math.Inf(1)}, "12.3 (1.50–stays open)": {math.Inf(1), 1.5, 12.34},
	} {
		if got := formatCell(numbers); got != want {
			t.Errorf("cell(%v) = %q, want %q", numbers, got, want)
		}
	}
}

// TestRatioToBaselineIsComputedPerRun checks that Kith's result is divided by the baseline of the same run, not by a
// median over all runs.
func TestRatioToBaselineIsComputedPerRun(t *testing.T) {
	all := allContenders()
	all[3].skipReason = errors.New("it does not build")
	table := newTable(all, 3)
	for run, factor := range []float64{1, 2, 10} {
		table.add(run, all[0], rowValues{rowStream: factor})
		table.add(run, all[1], rowValues{rowStream: 1.5 * factor})
	}
	table.addFailureNote(1, all[2], errors.New("it fails"))
	var b strings.Builder
	if err := table.Write(&b); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"| 2 (1–10) ", "| 3 (1.50–15) ", "| 1.50 ", "run 2: it fails", "does not run: it does not build"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, b.String())
		}
	}
}

func TestPatchedManifestHasNodeSelectorAndImage(t *testing.T) {
	for name, manifest := range map[string]string{"kube-router": kubeRouterManifest, "kube-network-policies": networkPoliciesManifest} {
		text, err := patchDaemonSets(manifest, "peer", "image:v1")
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"kind: ClusterRoleBinding", nodeLabel + ": peer", "image: image:v1", "serviceAccountName: " + name} {
			if !strings.Contains(text, want) {
				t.Errorf("the manifest of %s lacks %q:\n%s", name, want, text)
			}
		}
	}
	kith, err := os.ReadFile("../../deploy/kith.yaml")
	if err != nil {
		t.Fatal(err)
	}
	text, err := patchDaemonSets(string(kith), "kith", "")
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(text, "livenessProbe") || !strings.Contains(text, nodeLabel+": kith") || !strings.Contains(text, artifacts.KithImage) {
		t.Error("Kith's DaemonSet has a liveness probe, lacks the node selector, or has the wrong image")
	}
}

// TestAgentVersionsMatchGoMod checks that agents/go.mod requires the agent versions that the table shows.
func TestAgentVersionsMatchGoMod(t *testing.T) {
	text, err := os.ReadFile("agents/go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"sigs.k8s.io/kube-network-policies " + artifacts.KubeNetworkPoliciesVersion, "github.com/cloudnativelabs/kube-router/v2 " + artifacts.KubeRouterVersion,
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("agents/go.mod lacks %s", want)
		}
	}
}

// TestProberMeasuresDenyAndAllowLatency simulates 60 datagrams sent 10 ms apart. The first 30 arrive, as if a policy
// then denied the traffic. Later, datagram 50 arrives too, as if the traffic were allowed again.
func TestProberMeasuresDenyAndAllowLatency(t *testing.T) {
	k := &prober{startTime: time.Now().Add(-time.Second), target: &unix.SockaddrInet4{Addr: [4]byte{10, 0, 0, 7}}, dstPort: 7, srcPortCount: manySrcPorts}
	for i := range 60 {
		k.sendTimes, k.arrivalTimes = append(k.sendTimes, time.Duration(i)*10*time.Millisecond), append(k.arrivalTimes, 0)
		if i < 30 {
			k.arrivalTimes[i] = k.sendTimes[i] + time.Millisecond
		}
	}
	change := k.startTime.Add(200 * time.Millisecond)
	if elapsed, ok := k.awaitDenied(change, time.Millisecond, time.Minute); !ok || elapsed != 90*time.Millisecond {
		t.Errorf("denied after %s (%v), want 90ms", elapsed, ok)
	}
	if last, over := k.lastDelivered(change, time.Hour); over || !last.After(change) {
		t.Error("datagrams that may still be in flight were counted as lost")
	}
	if first := k.firstArrival(k.startTime.Add(350 * time.Millisecond)); !first.IsZero() {
		t.Errorf("got an arrival at %s, want none for datagrams sent after the deny", first)
	}
	k.arrivalTimes[50] = k.sendTimes[50] + 3*time.Millisecond
	if elapsed, ok := k.awaitAllowed(k.startTime.Add(400*time.Millisecond), time.Minute); !ok || elapsed != 103*time.Millisecond {
		t.Errorf("allowed after %s (%v), want 103ms", elapsed, ok)
	}
	if p := k.buildPacket(3); p[9] != unix.IPPROTO_UDP || p[19] != 7 || p[23] != 7 || k.buildPacket(4)[21] == p[21] {
		t.Errorf("packet %x: want UDP to 10.0.0.7 port 7, each from a different source port", p)
	}
}

// TestContendersAlternateAndFailIndependently checks that contenders are measured in alternating turns, that each gets
// the median of its turns, and that one contender's failure does not affect the others.
func TestContendersAlternateAndFailIndependently(t *testing.T) {
	healthy, broken := &contenderResult{contender: &contender{key: "a"}, values: rowValues{}}, &contenderResult{contender: &contender{key: "b"}, values: rowValues{}}
	order := ""
	trafficBenchmark{rowEcho, func(c *contender) (float64, error) {
		if order += c.key; order == "abab" {
			return 0, errors.New("no answer")
		}
		return float64(turnCount - strings.Count(order, c.key)), nil
	}}.measureInTurns([]*contenderResult{healthy, broken})
	if want := "abab" + strings.Repeat("a", turnCount-2); order != want {
		t.Errorf("got turn order %s, want %s", order, want)
	}
	if healthy.err != nil || healthy.values[rowEcho] != turnCount/2 || broken.err == nil || len(broken.values) > 0 {
		t.Errorf("healthy: got %v, %v, want the median; broken: got %v, %v, want only an error", healthy.values, healthy.err, broken.values, broken.err)
	}
}
