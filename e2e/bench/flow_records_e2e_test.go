//go:build e2e

package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	recordsNamespace = "records"
	comparisonRounds = 5
	loadSeconds      = 5
	// clockTicksPerSecond is the unit of CPU times in /proc (USER_HZ).
	clockTicksPerSecond = 100
)

// recordsBench is a cluster with a client, a server and an isolated pod on one node.
type recordsBench struct {
	*benchCluster
	node, config string
}

// loadResult is the result of one run: operations per second, and the fraction of a CPU that the node's agent used.
type loadResult struct{ perSecond, agentCPU float64 }

// BenchmarkRecords measures the cost of flow recording on a node. It compares, with recording on and off:
//   - the rate of new connections, and the agent's CPU use
//   - the packet rate of an open connection
//   - the rate of a flood of denied datagrams, and the agent's CPU use
//   - the agent's memory
//
// Runs with and without recording alternate, because machines are noisy. Each figure is a median, and each ratio is the
// median of the rounds' ratios.
func BenchmarkRecords(b *testing.B) {
	r := &recordsBench{benchCluster: &benchCluster{B: b, Cluster: openCluster(b)}}
	r.node = r.Members[0].Name
	r.deployPods()
	modes := map[string]string{"off": "\nflows: {memoryMiB: off}\n", "on": "\nflows: {record: all}\n"}
	for b.Loop() {
		connections, packets, floods, memory := map[string][]loadResult{}, map[string][]loadResult{}, map[string][]loadResult{}, map[string][]loadResult{}
		for range comparisonRounds {
			for mode, setting := range modes {
				r.reconfigureAgents(r.config + setting)
				connections[mode] = append(connections[mode], r.runLoad("dial", "server"))
				packets[mode] = append(packets[mode], r.runLoad("flood", "server"))
				floods[mode] = append(floods[mode], r.runLoad("flood", "closed"))
				memory[mode] = append(memory[mode], loadResult{perSecond: float64(r.agentRSS(r.node)) / 1024})
			}
		}
		for mode := range modes {
			b.Logf("records %s: connections %v, packets %v, floods %v, MB resident %v", mode, connections[mode], packets[mode], floods[mode], memory[mode])
		}
		on, off := median(connections["on"]), median(connections["off"])
		b.ReportMetric(on.perSecond, "connections/s")
		b.ReportMetric(100*medianRatio(connections), "%_of_those_unrecorded")
		b.ReportMetric(100*(on.agentCPU-off.agentCPU), "%_of_a_core_connections")
		b.ReportMetric(100*medianRatio(packets), "%_of_packets_unrecorded")
		on, off = median(floods["on"]), median(floods["off"])
		b.ReportMetric(on.perSecond, "denied/s")
		b.ReportMetric(100*(on.agentCPU-off.agentCPU), "%_of_a_core_denied")
		b.ReportMetric(median(memory["on"]).perSecond-median(memory["off"]).perSecond, "MB_more")
	}
	b.ReportMetric(0, "ns/op")
}

// medianRatio returns the median, over the rounds, of the rate with recording divided by the rate without.
func medianRatio(all map[string][]loadResult) float64 {
	var rounds []loadResult
	for i, on := range all["on"] {
		rounds = append(rounds, loadResult{perSecond: on.perSecond / all["off"][i].perSecond})
	}
	return median(rounds).perSecond
}

// median returns the median of each field separately.
func median(all []loadResult) loadResult {
	var perSecond, agent []float64
	for _, l := range all {
		perSecond, agent = append(perSecond, l.perSecond), append(agent, l.agentCPU)
	}
	slices.Sort(perSecond)
	slices.Sort(agent)
	return loadResult{perSecond[len(all)/2], agent[len(all)/2]}
}

func (r *recordsBench) deployPods() {
	r.Helper()
	builder, err := artifacts.New(os.Stderr)
	fixture.MustDo(r.B, "find parts", err)
	archive, err := builder.Image(r.Context(), "flows")
	fixture.MustDo(r.B, "build image", err)
	fixture.MustDo(r.B, "load image", r.Load(r.Context(), archive))
	r.config, err = r.Kubectl(r.Context(), "-n", "kith-system", "get", "configmap", "kith", "-o", `jsonpath={.data.kith\.yaml}`)
	fixture.MustDo(r.B, "read configuration", err)
	r.Cleanup(func() {
		r.reconfigureAgents(r.config)
		if _, err := r.Kubectl(context.Background(), "delete", "namespace", recordsNamespace, "--timeout=300s"); err != nil {
			r.Error(err)
		}
	})
	var pods strings.Builder
	for _, name := range []string{"client", "server", "closed"} {
		fmt.Fprintf(&pods, serverPodTemplate, name, recordsNamespace, r.node, artifacts.FlowsImage)
	}
	fixture.MustDo(r.B, "make pods", r.Apply(r.Context(), "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+recordsNamespace+"}\n---"+pods.String()+recordsPolicy))
	r.kubectl("-n", recordsNamespace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=180s")
}

const serverPodTemplate = `
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: %[2]s, labels: {app: %[1]s}}
spec:
  nodeName: %[3]s
  terminationGracePeriodSeconds: 0
  tolerations: [{operator: Exists}]
  containers: [{name: flows, image: "%[4]s", args: [serve, ":8080"]}]
---`

const recordsPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: records}
spec: {podSelector: {matchLabels: {app: closed}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: records}
spec: {podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}
`

// reconfigureAgents replaces the agents' configuration, restarts them, and waits until they are ready. It also runs
// during cleanup, so it cannot use the benchmark's context.
func (r *recordsBench) reconfigureAgents(text string) {
	r.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": text}})
	fixture.MustDo(r.B, "write configuration", err)
	for _, args := range [][]string{
		{"patch", "configmap", "kith", "--type=merge", "-p", string(patch)},
		{"delete", "pods", "-l", "app.kubernetes.io/name=kith", "--timeout=120s"},
		{"rollout", "status", "daemonset/kith", "--timeout=180s"},
	} {
		_, err := r.Kubectl(context.Background(), append([]string{"-n", "kith-system"}, args...)...)
		fixture.MustDo(r.B, "configure agents", err)
	}
}

// runLoad runs a load generator in the client pod against another pod.
func (r *recordsBench) runLoad(mode, pod string) loadResult {
	r.Helper()
	address, err := r.Kubectl(r.Context(), "-n", recordsNamespace, "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	fixture.MustDo(r.B, "find "+pod, err)
	before := r.agentCPUTicks()
	out, err := r.Kubectl(r.Context(), "-n", recordsNamespace, "exec", "client", "--", "/flows", mode, fmt.Sprint(loadSeconds), address+":8080")
	fixture.MustDo(r.B, mode, err)
	after := r.agentCPUTicks()
	var result struct{ PerSecond float64 }
	fixture.MustDo(r.B, "read "+out, json.Unmarshal([]byte(out), &result))
	return loadResult{result.PerSecond, float64(after-before) / clockTicksPerSecond / loadSeconds}
}

// agentCPUTicks returns the CPU time that the agent has used so far.
func (r *recordsBench) agentCPUTicks() (sum int) {
	r.Helper()
	pids, err := r.Processes(r.node, "kith-agent")
	fixture.MustDo(r.B, "find agent", err)
	if len(pids) != 1 {
		r.Fatalf("%d agents run on %s", len(pids), r.node)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pids[0]))
	fixture.MustDo(r.B, "read processor time", err)
	_, rest, _ := strings.Cut(string(text), ") ")
	for _, field := range strings.Fields(rest)[11:13] { // utime, stime: see proc_pid_stat(5)
		n := 0
		_, err := fmt.Sscan(field, &n)
		fixture.MustDo(r.B, "read processor time", err)
		sum += n
	}
	return sum
}
