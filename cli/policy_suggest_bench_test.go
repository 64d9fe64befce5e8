//go:build linux

package cli

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

var referenceCLI = flag.String("reference-cli", "", "another build of kith, against which BenchmarkSuggest compares this one")

// BenchmarkSuggest reports the processor time and the peak memory of `kith policy suggest` for 500 workloads, as
// multiples of those of the reference CLI with policies by workload. The target is at most 1.5 times the last release.
func BenchmarkSuggest(b *testing.B) {
	for _, perNamespace := range []int{10, 500} {
		dir := b.TempDir()
		if err := os.CopyFS(dir, recordedWorkloads(perNamespace)); err != nil {
			b.Fatal(err)
		}
		const command = "suggest -A --flows flows.json"
		for _, unit := range []string{"workload", "namespace"} {
			b.Run(fmt.Sprintf("%d-per-namespace/by-%s", perNamespace, unit), func(b *testing.B) {
				var referenceTime, total time.Duration
				var referencePeak, peak int64
				for b.Loop() {
					used, memory := measureProgram(b, *referenceCLI, dir, command)
					referenceTime, referencePeak = referenceTime+used, max(referencePeak, memory)
					used, memory = measurePolicyCommand(b, dir, command+" --by "+unit)
					total, peak = total+used, max(peak, memory)
				}
				b.ReportMetric(float64(total)/float64(b.N), "ns/op")
				b.ReportMetric(float64(total)/float64(referenceTime), "x-time")
				b.ReportMetric(float64(peak)/float64(referencePeak), "x-memory")
				b.ReportMetric(float64(peak)/1e6, "peak-MB")
			})
		}
	}
}

// recordedWorkloads returns 500 workloads, of which every fifth is a StatefulSet. Each connects to three others.
func recordedWorkloads(perNamespace int) fstest.MapFS {
	const workloads = 500
	endpoint := func(i int) flow.Endpoint {
		i %= workloads
		app := fmt.Sprint("app", i)
		owner := &flow.Owner{Namespace: fmt.Sprint("team", i/perNamespace), Pod: app + "-7d-x", Labels: map[string]string{"app": app, "pod-template-hash": "7d"}, Node: "n1"}
		if i%5 == 0 {
			owner.Pod, owner.Labels = app+"-0", map[string]string{"app": app, "statefulset.kubernetes.io/pod-name": app + "-0"}
		}
		return flow.Endpoint{Address: netip.AddrFrom4([4]byte{10, 244, byte(1 + i/200), byte(10 + i%200)}), Port: 8080, Owner: owner}
	}
	var objects strings.Builder
	var records []byte
	objects.WriteString(nodeManifests(3))
	for i := range workloads {
		p := endpoint(i)
		kind, app, _ := strings.Cut(flow.InferWorkload(p.Pod, p.Labels), "/")
		podLabels, _ := json.Marshal(p.Labels)
		const spec = "spec: {containers: [{name: c, ports: [{name: http, containerPort: 8080}, {containerPort: 8008}]}]}"
		objects.WriteString(lintObject("apps/v1", kind, p.Namespace+"/"+app, "spec: {template: {metadata: {labels: {app: "+app+"}}, "+spec+"}}") +
			lintObject("v1", "Service", p.Namespace+"/"+app, "spec: {selector: {app: "+app+"}, ports: [{port: 80, targetPort: http}]}") +
			lintObject("v1", "Pod", p.Namespace+"/"+p.Pod+", labels: "+string(podLabels), spec+", status: {podIPs: [{ip: "+p.Address.String()+"}]}"))
		for _, distance := range []int{1, 2, 17} {
			r := flow.Record{Time: time.Unix(1e9, 0), Node: "n1", Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Count: 5, Source: p, Destination: endpoint(i + distance)}
			line, _ := json.Marshal(r)
			records = append(append(records, line...), '\n')
		}
	}
	return fstest.MapFS{"all.yaml": {Data: []byte(objects.String())}, "flows.json": {Data: records}}
}
