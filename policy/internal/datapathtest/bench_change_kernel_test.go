//go:build kernel

package datapathtest

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/policy"
)

// BenchmarkChange measures the time from a policy or label change until the change is in effect in the kernel. The
// subtest name is the number of policies that select the affected pod. The benchmark sleeps between changes, so that
// the previous change can finish its background cleanup.
func BenchmarkChange(b *testing.B) {
	for _, policies := range []int{1, 100, 1000} {
		b.Run(fmt.Sprint(policies), func(b *testing.B) {
			l, c := newLoadedLab(b, 1000, policies)
			created, edited := isolatingPolicy("pod0", policy.Ingress, allowPod("pod2")), isolatingPolicy("pod0", policy.Ingress, allowPod("pod3"))
			client := l.cluster().Pods[1]
			relabeled := client
			relabeled.Labels = maps.Clone(client.Labels)
			relabeled.Labels["canary"] = "true"
			changes := []struct {
				name  string
				apply func()
			}{
				{"create", func() { c.PutPolicy(created) }},
				{"edit", func() { c.PutPolicy(edited) }},
				{"delete", func() { c.DeletePolicy(created.Key()) }},
				{"relabel", func() { c.PutPod(relabeled) }},
				{"relabel", func() { c.PutPod(client) }},
			}
			elapsed := map[string][]time.Duration{}
			for b.Loop() {
				for _, change := range changes {
					time.Sleep(50 * time.Millisecond)
					start := time.Now()
					change.apply()
					must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
					elapsed[change.name] = append(elapsed[change.name], time.Since(start))
				}
			}
			for name, all := range elapsed {
				slices.Sort(all)
				b.ReportMetric(float64(all[len(all)/2])/1e3, "µs/"+name)
			}
		})
	}
}
