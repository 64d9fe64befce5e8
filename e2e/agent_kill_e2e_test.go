//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	flowsPerPair = 6 // on three nodes: 3 clients × 3 servers × 6 = 54 flows
	flowsPort    = "9000"
)

// TestAgentKillKeepsConnectionsAndPolicy kills the agent on every node while client pods hold allowed connections open
// and intruder pods attempt denied ones. No connection may break, no intruder may connect, and the new agents must not
// rewrite the ruleset.
func TestAgentKillKeepsConnectionsAndPolicy(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	startFlowPods(ctx, t)
	before := agentStates(ctx, t)
	awaitRulesIdle(ctx, t)
	stopMonitors := monitorRules(t, sharedCluster.Members...)
	flowing := flowStates(ctx, t, "role=client")

	for _, n := range sharedCluster.Members {
		if err := sharedCluster.Kill(n.Name, "kith-agent"); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("killed the agent on %d nodes", len(sharedCluster.Members))
	awaitAgentsRestarted(ctx, t, before)
	time.Sleep(5 * time.Second)

	for pod, s := range flowStates(ctx, t, "role=client") {
		want := flowsPerPair * len(sharedCluster.Members)
		if s.Open != want || s.Broken != 0 || s.Echoes <= flowing[pod].Echoes {
			t.Errorf("client %s: %+v, want %d open, none broken, more echoes than %d", pod, s, want, flowing[pod].Echoes)
		}
		t.Logf("client %s: %d flows, longest wait for an echo %d ms", pod, s.Open, s.LongestMS)
	}
	checkIntrudersDenied(ctx, t)
	after := agentStates(ctx, t)
	time.Sleep(time.Second) // give `nft monitor` time to print every write that the agents' status has counted
	changes, pathMTU := stopMonitors()
	for node, a := range after {
		if len(changes[node]) > 0 {
			t.Errorf("%s: got %d ruleset changes, want none; first: %q", node, len(changes[node]), changes[node][0])
		}
		if a.nftWrites < 0 || a.nftWrites > len(pathMTU[node]) {
			t.Errorf("%s: the new agent wrote %d objects, want at most the path MTU changes %q", node, a.nftWrites, pathMTU[node])
		} else if a.nftWrites > 0 {
			t.Logf("%s: the new agent wrote %d objects for path MTUs: %q", node, a.nftWrites, pathMTU[node])
		}
	}
	t.Run("Definitions", func(t *testing.T) { checkCRDVersionChanges(ctx, t) })
}

// startFlowPods starts a server, a client and an intruder pod on each node, and waits until the clients have opened all
// their connections. A policy admits only the clients to the servers.
func startFlowPods(ctx context.Context, t *testing.T) {
	t.Helper()
	sharedCluster.For(t).LoadImage("flows")
	applyYAML(ctx, t, flowsNamespaceYAML+flowsDaemonSet("server", "[serve, \":"+flowsPort+"\"]"))
	t.Cleanup(func() { discardNamespaces(t, "flows") })
	awaitFlowsRollout(ctx, t, "server")
	var servers []string
	for _, ip := range flowPodIPs(ctx, t, "role=server") {
		servers = append(servers, fmt.Sprintf("%q", net.JoinHostPort(ip, flowsPort)))
	}
	list := strings.Join(servers, ", ")
	if err := sharedCluster.Apply(ctx, flowsDaemonSet("client", fmt.Sprintf("[hold, %q, %s]", fmt.Sprint(flowsPerPair), list))+
		flowsDaemonSet("intruder", "[probe, "+list+"]")); err != nil {
		t.Fatal(err)
	}
	awaitFlowsRollout(ctx, t, "client")
	awaitFlowsRollout(ctx, t, "intruder")
	want := flowsPerPair * len(servers)
	for {
		pendingClients := len(servers)
		for _, s := range flowStates(ctx, t, "role=client") {
			if s.Open == want {
				pendingClients--
			}
		}
		if pendingClients == 0 {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for all flows to open: %+v", flowStates(context.Background(), t, "role=client"))
		case <-time.After(time.Second):
		}
	}
}

const flowsNamespaceYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: flows}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: clients-only, namespace: flows}
spec:
  podSelector: {matchLabels: {role: server}}
  policyTypes: [Ingress]
  ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]
---
`

func flowsDaemonSet(role, args string) string {
	return fmt.Sprintf(`
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %[1]s, namespace: flows}
spec:
  selector: {matchLabels: {role: %[1]s}}
  template:
    metadata: {labels: {role: %[1]s}}
    spec:
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 0
      containers: [{name: flows, image: "%[2]s", args: %[3]s}]
---
`, role, artifacts.FlowsImage, args)
}

func awaitFlowsRollout(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	if _, err := sharedCluster.Kubectl(ctx, "-n", "flows", "rollout", "status", "daemonset/"+name, "--timeout=600s"); err != nil {
		t.Fatal(err)
	}
}

// flowPodIPs returns the primary IP of each selected pod in the namespace "flows", by pod name.
func flowPodIPs(ctx context.Context, t *testing.T, selector string) map[string]string {
	t.Helper()
	out, err := sharedCluster.Kubectl(ctx, "-n", "flows", "get", "pods", "-l", selector, "-o",
		`jsonpath={range .items[*]}{.metadata.name} {.status.podIP}{"\n"}{end}`)
	if err != nil {
		t.Fatal(err)
	}
	addresses := map[string]string{}
	for _, line := range strings.Split(strings.TrimSpace(out), "\n") {
		name, ip, _ := strings.Cut(line, " ")
		addresses[name] = ip
	}
	return addresses
}

// flowStates returns the connection counters that each selected pod logged last, by pod name.
func flowStates(ctx context.Context, t *testing.T, selector string) map[string]fixture.FlowState {
	t.Helper()
	states := map[string]fixture.FlowState{}
	for pod := range flowPodIPs(ctx, t, selector) {
		out, err := sharedCluster.Kubectl(ctx, "-n", "flows", "logs", pod, "--tail=1")
		if err != nil {
			t.Fatal(err)
		}
		var s fixture.FlowState
		if err := json.Unmarshal([]byte(out), &s); err != nil && strings.TrimSpace(out) != "" {
			t.Fatalf("log of %s: %q: %v", pod, out, err)
		}
		states[pod] = s
	}
	return states
}

// checkIntrudersDenied checks that no intruder connected, according to both the intruders' and the servers' logs.
func checkIntrudersDenied(ctx context.Context, t *testing.T) {
	t.Helper()
	for pod, s := range flowStates(ctx, t, "role=intruder") {
		if s.Attempts == 0 || s.Reached != 0 {
			t.Errorf("intruder %s: %+v, want attempts and none that reached", pod, s)
		}
		t.Logf("intruder %s: %d attempts, %d reached", pod, s.Attempts, s.Reached)
	}
	intruders := flowPodIPs(ctx, t, "role=intruder")
	for server := range flowPodIPs(ctx, t, "role=server") {
		out, err := sharedCluster.Kubectl(ctx, "-n", "flows", "logs", server)
		if err != nil {
			t.Fatal(err)
		}
		for intruder, ip := range intruders {
			if strings.Contains(out+"\n", "from "+ip+"\n") {
				t.Errorf("server %s received traffic from intruder %s", server, intruder)
			}
		}
	}
}

// agentState is the part of an agent's state that the test compares before and after killing the agent.
type agentState struct {
	restartCount   string
	containerReady string
	nftWrites      int
}

func agentStates(ctx context.Context, t *testing.T) map[string]agentState {
	t.Helper()
	out, err := sharedCluster.Kubectl(ctx, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {.status.containerStatuses[?(@.name=="agent")].restartCount} {.status.containerStatuses[?(@.name=="agent")].ready}{"\n"}{end}`)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]agentState{}
	for _, line := range strings.Split(strings.TrimSpace(out), "\n") {
		f := strings.Fields(line)
		if len(f) != 4 {
			t.Fatalf("agent pod: %q", line)
		}
		a := agentState{restartCount: f[2], containerReady: f[3], nftWrites: -1}
		if r, err := sharedCluster.FetchAgentStatus(f[0]); err == nil {
			a.nftWrites = r.Apply.Writes
		}
		all[f[0]] = a
	}
	return all
}

// awaitAgentsRestarted waits until every node has a new, ready agent.
func awaitAgentsRestarted(ctx context.Context, t *testing.T, before map[string]agentState) {
	t.Helper()
	start := time.Now()
	for {
		waiting := 0
		for node, a := range agentStates(ctx, t) {
			if a.restartCount == before[node].restartCount || a.containerReady != "true" || a.nftWrites < 0 {
				waiting++
			}
		}
		if waiting == 0 {
			t.Logf("agents ready again after %s", time.Since(start).Round(time.Second))
			return
		}
		if time.Since(start) > 3*time.Minute {
			t.Fatalf("%d agents have not restarted", waiting)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// awaitRulesIdle waits until no agent has changed its ruleset for three seconds and every node has resumed the fast
// path (the rule by which established connections skip policy evaluation). A ruleset change after that cannot be a late
// effect of the test's setup.
func awaitRulesIdle(ctx context.Context, t *testing.T) {
	t.Helper()
	const idlePeriod = 3 * time.Second
	for {
		var last time.Time
		for _, r := range allAgentStatuses(t) {
			last = laterOf(last, r.Apply.At)
		}
		suspended := slices.ContainsFunc(sharedCluster.Members, func(n cluster.Node) bool {
			return !strings.Contains(runOnNode(t, n.Name, "nft", "list chain inet kith fast_path"), "ct mark")
		})
		if time.Since(last) > idlePeriod && !suspended {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for the rulesets to stop changing: %v", ctx.Err())
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// monitorRules runs `nft monitor` on the nodes and records every change to Kith's table until the returned function is
// called. Changes to the confirmed path MTUs are returned separately because they are expected: MTU probes cause them
// at any time, and a new agent replaces the previous agent's values after 20 seconds.
func monitorRules(t *testing.T, nodes ...cluster.Node) func() (changes, pathMTU map[string][]string) {
	t.Helper()
	type monitor struct {
		cmd *exec.Cmd
		out *strings.Builder
	}
	running := map[string]monitor{}
	for _, n := range nodes {
		cmd := exec.Command("nsenter", "--net=/run/netns/"+n.Name, "stdbuf", "-oL", "nft", "monitor")
		m := monitor{cmd: cmd, out: &strings.Builder{}}
		cmd.Stdout = m.out
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cmd.Process.Kill() })
		running[n.Name] = m
	}
	time.Sleep(time.Second)
	return func() (changes, pathMTU map[string][]string) {
		changes, pathMTU = map[string][]string{}, map[string][]string{}
		for node, m := range running {
			m.cmd.Process.Kill()
			m.cmd.Wait()
			for _, line := range strings.Split(m.out.String(), "\n") {
				switch {
				// ignore other tables, and a new agent taking ownership of Kith's table, which changes no rule
				case !strings.Contains(line+" ", " inet kith "), isTableTakeoverLine(line):
				case strings.Contains(line, " proved"):
					pathMTU[node] = append(pathMTU[node], line)
				default:
					changes[node] = append(changes[node], line)
				}
			}
		}
		return changes, pathMTU
	}
}

// isTableTakeoverLine reports whether a line of nft monitor shows a new agent taking ownership of the table.
func isTableTakeoverLine(line string) bool {
	rest, ok := strings.CutPrefix(line, "add table inet kith")
	return ok && (rest == "" || rest[0] == ' ')
}
