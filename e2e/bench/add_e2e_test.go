//go:build e2e

package bench

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// BenchmarkAdd reports the time of each step of a CNI ADD, from the agent's metrics. Pods start one at a time, in a
// namespace with 1,000 policies.
func BenchmarkAdd(b *testing.B) {
	const pods = 20
	l := newPolicyBench(b)
	node := l.Members[1].Name
	before, started := l.addStepSeconds(node), 0
	for b.Loop() {
		for range pods {
			started++
			name := fmt.Sprintf("new%d", started)
			fixture.MustDo(b, "make pod", l.Apply(b.Context(), pausePodYAML(name, node)))
			l.awaitPod(name)
		}
	}
	for step, seconds := range l.addStepSeconds(node) {
		b.ReportMetric(1000*(seconds-before[step])/float64(started), step+"_ms")
	}
	b.ReportMetric(0, "ns/op")
}

// addStepSeconds returns the total time that a node's ADDs have spent in each step.
func (b *policyBench) addStepSeconds(node string) map[string]float64 {
	b.Helper()
	text, err := b.ExecRun(node, "curl", "-sS", "-m", "10", "http://127.0.0.1:7949/metrics")
	fixture.MustDo(b.B, "ask for metrics", err)
	sums := map[string]float64{}
	for _, m := range regexp.MustCompile(`kith_cni_add_step_duration_seconds_sum\{step="(\w+)"\} (\S+)`).FindAllStringSubmatch(text, -1) {
		sums[m[1]], err = strconv.ParseFloat(m[2], 64)
		fixture.MustDo(b.B, "read "+m[0], err)
	}
	if len(sums) == 0 {
		b.Fatalf("the agent of %s reports no steps", node)
	}
	return sums
}
