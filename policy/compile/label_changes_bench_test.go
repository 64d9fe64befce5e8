package compile

import (
	"fmt"
	"testing"
)

// BenchmarkPodSyncScope measures the check of whether a pod's label change could widen access, for a local and a remote
// pod whose labels would create a new identity.
func BenchmarkPodSyncScope(b *testing.B) {
	for name, i := range map[string]int{"local": 0, "remote": 1} {
		b.Run(name, func(b *testing.B) {
			c, at, p := bigClusterCompiler(b), 0, bigClusterPod(i)
			p.Labels["app"] = "app7"
			for n := 0; b.Loop(); n++ {
				p.Labels["n"] = fmt.Sprint(n)
				if _, yes := c.PodSyncScope(p); yes {
					at++
				}
			}
			b.ReportMetric(float64(at)/float64(b.N), "at-stake/op")
		})
	}
}
