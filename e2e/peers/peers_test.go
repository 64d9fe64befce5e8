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

func TestCell(t *testing.T) {
	for want, numbers := range map[string][]float64{
		"–": nil, "0.47": {0.47}, "0.47 (0.46–0.52)": {0.52, 0.46, 0.47}, "0": {0, 0}, "7100 (146–7100)": {7100, 146, 7100},
		"stays open": {math.Inf(1)}, "12.3 (1.50–stays open)": {math.Inf(1), 1.5, 12.34},
	} {
		if got := cell(numbers); got != want {
			t.Errorf("cell(%v) = %q, want %q", numbers, got, want)
		}
	}
}

// TestRatioComparesWithinEachRun checks that Kith's result is divided by the baseline of the same run, not by a median
// over all runs.
func TestRatio(t *testing.T) {
	all := contenders()
	all[3].failed = errors.New("it does not build")
	table := newTable(all, 3)
	for run, factor := range []float64{1, 2, 10} {
		table.add(run, all[0], values{rowStream: factor})
		table.add(run, all[1], values{rowStream: 1.5 * factor})
	}
	table.note(1, all[2], errors.New("it fails"))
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

func TestPlace(t *testing.T) {
	text, err := place(kubeRouter, "kr", "image:v1")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"kind: ClusterRoleBinding", nodeLabel + ": kr", "image: image:v1", "--run-firewall=true"} {
		if !strings.Contains(text, want) {
			t.Errorf("the manifest lacks %q:\n%s", want, text)
		}
	}
	kith, err := os.ReadFile("../../deploy/kith.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if text, err = place(string(kith), "kith", ""); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(text, "livenessProbe") || !strings.Contains(text, nodeLabel+": kith") || !strings.Contains(text, artifacts.KithImage) {
		t.Error("Kith's DaemonSet is not on its node, has a probe that ends it while it is stopped, or has another image")
	}
}

// TestAgentVersionsMatchGoMod checks that agents/go.mod requires the agent versions that the table shows.
func TestAgentsAreOfTheVersions(t *testing.T) {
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

// TestProberDetectsDenyAndAllowTimes uses 60 datagrams sent 10 ms apart, of which the first 30 arrive, and later also
// number 50.
func TestKnocks(t *testing.T) {
	k := &knocks{began: time.Now().Add(-time.Second), target: &unix.SockaddrInet4{Addr: [4]byte{10, 0, 0, 7}}, port: 7, ports: manyPorts}
	for i := range 60 {
		k.sent, k.received = append(k.sent, time.Duration(i)*10*time.Millisecond), append(k.received, 0)
		if i < 30 {
			k.received[i] = k.sent[i] + time.Millisecond
		}
	}
	change := k.began.Add(200 * time.Millisecond)
	if took, ok := k.closes(change, time.Millisecond, time.Minute); !ok || took != 90*time.Millisecond {
		t.Errorf("closed after %s (%v), want 90ms", took, ok)
	}
	if last, over := k.last(change, time.Hour); over || !last.After(change) {
		t.Error("datagrams that may still be under way count as lost")
	}
	if first := k.first(k.began.Add(350 * time.Millisecond)); !first.IsZero() {
		t.Errorf("one arrived at %s that was sent after the policy", first)
	}
	k.received[50] = k.sent[50] + 3*time.Millisecond
	if took, ok := k.opens(k.began.Add(400*time.Millisecond), time.Minute); !ok || took != 103*time.Millisecond {
		t.Errorf("opened after %s (%v), want 103ms", took, ok)
	}
	if p := k.packet(3); p[9] != unix.IPPROTO_UDP || p[19] != 7 || p[23] != 7 || k.packet(4)[21] == p[21] {
		t.Errorf("packet %x: want UDP to 10.0.0.7 port 7, from another port each", p)
	}
}

func TestMetric(t *testing.T) {
	const line = "BenchmarkTunnelPolicy/userspace-2 \t 1\t 101.5 CPU-of-plain-%\t 98.20 kept-%\t 3.1 plain-Gbit/s\n"
	if kept, cost := metric(line, "kept-%"), metric(line, "CPU-of-plain-%"); kept != 98.2 || cost != 101.5 {
		t.Errorf("read %v and %v", kept, cost)
	}
	if f := metric(line, "ns/op"); f != 0 {
		t.Errorf("read %v where there is none", f)
	}
}

// TestMeasureInTurnsAlternatesAndIsolatesFailures checks that contenders alternate, that each gets the median of its
// turns, and that one contender's failure does not affect the others.
func TestByTurns(t *testing.T) {
	well, broken := &measured{contender: &contender{key: "a"}, values: values{}}, &measured{contender: &contender{key: "b"}, values: values{}}
	order := ""
	traffic{rowEcho, func(c *contender) (float64, error) {
		if order += c.key; order == "abab" {
			return 0, errors.New("no answer")
		}
		return float64(turns - strings.Count(order, c.key)), nil
	}}.byTurns([]*measured{well, broken})
	if want := "abab" + strings.Repeat("a", turns-2); order != want {
		t.Errorf("turns are %s, want %s", order, want)
	}
	if well.err != nil || well.values[rowEcho] != turns/2 || broken.err == nil || len(broken.values) > 0 {
		t.Errorf("got %v, %v and %v, %v", well.values, well.err, broken.values, broken.err)
	}
}
