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
)

const (
	recordsSpace   = "records"
	recordsRounds  = 5
	recordsSeconds = 5
	// clockTicksPerSecond is the unit of CPU times in /proc (USER_HZ).
	ticks = 100
)

// recordsBench is a cluster with a client, a server and an isolated pod on one node.
type recording struct {
	*running
	node, config string
}

// loadResult is the result of one run: operations per second, and the fraction of a CPU that the node's agent used.
type loaded struct{ perSecond, agent float64 }

// BenchmarkRecords measures the cost of flow recording on a node. It compares, with recording on and off:
//   - the rate of new connections, and the agent's CPU use
//   - the packet rate of an open connection
//   - the rate of a flood of denied datagrams, and the agent's CPU use
//   - the agent's memory
//
// Runs with and without recording alternate, because machines are noisy. Each figure is a median, and each ratio is the
// median of the rounds' ratios.
func BenchmarkRecords(b *testing.B) {
	r := &recording{running: &running{B: b, Cluster: openCluster(b)}}
	r.node = r.Members[0].Name
	r.prepare()
	modes := map[string]string{"off": "\nflows: {memoryMiB: off}\n", "on": "\nflows: {record: all}\n"}
	for b.Loop() {
		connections, packets, floods, memory := map[string][]loaded{}, map[string][]loaded{}, map[string][]loaded{}, map[string][]loaded{}
		for range recordsRounds {
			for mode, setting := range modes {
				r.configure(r.config + setting)
				connections[mode] = append(connections[mode], r.load("dial", "server"))
				packets[mode] = append(packets[mode], r.load("flood", "server"))
				floods[mode] = append(floods[mode], r.load("flood", "closed"))
				memory[mode] = append(memory[mode], loaded{perSecond: float64(r.resident(r.node)) / 1024})
			}
		}
		for mode := range modes {
			b.Logf("records %s: connections %v, packets %v, floods %v, MB resident %v", mode, connections[mode], packets[mode], floods[mode], memory[mode])
		}
		on, off := median(connections["on"]), median(connections["off"])
		b.ReportMetric(on.perSecond, "connections/s")
		b.ReportMetric(100*part(connections), "%_of_those_unrecorded")
		b.ReportMetric(100*(on.agent-off.agent), "%_of_a_core_connections")
		b.ReportMetric(100*part(packets), "%_of_packets_unrecorded")
		on, off = median(floods["on"]), median(floods["off"])
		b.ReportMetric(on.perSecond, "denied/s")
		b.ReportMetric(100*(on.agent-off.agent), "%_of_a_core_denied")
		b.ReportMetric(median(memory["on"]).perSecond-median(memory["off"]).perSecond, "MB_more")
	}
	b.ReportMetric(0, "ns/op")
}

// medianRatio returns the median, over the rounds, of the rate with recording divided by the rate without.
func part(all map[string][]loaded) float64 {
	var rounds []loaded
	for i, on := range all["on"] {
		rounds = append(rounds, loaded{perSecond: on.perSecond / all["off"][i].perSecond})
	}
	return median(rounds).perSecond
}

// median returns the median of each field separately.
func median(all []loaded) loaded {
	var perSecond, agent []float64
	for _, l := range all {
		perSecond, agent = append(perSecond, l.perSecond), append(agent, l.agent)
	}
	slices.Sort(perSecond)
	slices.Sort(agent)
	return loaded{perSecond[len(all)/2], agent[len(all)/2]}
}

func (r *recording) prepare() {
	r.Helper()
	builder, err := artifacts.New(os.Stderr)
	must(r.B, "find parts", err)
	archive, err := builder.Image(r.Context(), "flows")
	must(r.B, "build image", err)
	must(r.B, "load image", r.Load(r.Context(), archive))
	r.config, err = r.Kubectl(r.Context(), "-n", "kith-system", "get", "configmap", "kith", "-o", `jsonpath={.data.kith\.yaml}`)
	must(r.B, "read configuration", err)
	r.Cleanup(func() {
		r.configure(r.config)
		if _, err := r.Kubectl(context.Background(), "delete", "namespace", recordsSpace, "--timeout=300s"); err != nil {
			r.Error(err)
		}
	})
	var pods strings.Builder
	for _, name := range []string{"client", "server", "closed"} {
		fmt.Fprintf(&pods, recordsPod, name, recordsSpace, r.node, artifacts.FlowsImage)
	}
	must(r.B, "make pods", r.Apply(r.Context(), "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+recordsSpace+"}\n---"+pods.String()+recordsPolicy))
	r.kubectl("-n", recordsSpace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=180s")
}

const recordsPod = `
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
func (r *recording) configure(text string) {
	r.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": text}})
	must(r.B, "write configuration", err)
	for _, args := range [][]string{
		{"patch", "configmap", "kith", "--type=merge", "-p", string(patch)},
		{"delete", "pods", "-l", "app.kubernetes.io/name=kith", "--timeout=120s"},
		{"rollout", "status", "daemonset/kith", "--timeout=180s"},
	} {
		_, err := r.Kubectl(context.Background(), append([]string{"-n", "kith-system"}, args...)...)
		must(r.B, "configure agents", err)
	}
}

// runLoad runs a load generator in the client pod against another pod.
func (r *recording) load(how, pod string) loaded {
	r.Helper()
	address, err := r.Kubectl(r.Context(), "-n", recordsSpace, "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	must(r.B, "find "+pod, err)
	before := r.worked()
	out, err := r.Kubectl(r.Context(), "-n", recordsSpace, "exec", "client", "--", "/flows", how, fmt.Sprint(recordsSeconds), address+":8080")
	must(r.B, how, err)
	after := r.worked()
	var said struct{ PerSecond float64 }
	must(r.B, "read "+out, json.Unmarshal([]byte(out), &said))
	return loaded{said.PerSecond, float64(after-before) / ticks / recordsSeconds}
}

// agentCPUTicks returns the CPU time that the agent has used so far.
func (r *recording) worked() (sum int) {
	r.Helper()
	pids, err := r.Processes(r.node, "kith-agent")
	must(r.B, "find agent", err)
	if len(pids) != 1 {
		r.Fatalf("%d agents run on %s", len(pids), r.node)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pids[0]))
	must(r.B, "read processor time", err)
	_, rest, _ := strings.Cut(string(text), ") ")
	for _, field := range strings.Fields(rest)[11:13] { // utime, stime: see proc_pid_stat(5)
		n := 0
		_, err := fmt.Sscan(field, &n)
		must(r.B, "read processor time", err)
		sum += n
	}
	return sum
}
