//go:build e2e

package distribution

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/guest"
)

const (
	hostNode, guestNode = "dist-n1", "dist-n2"

	// emulatedCPUPatch keeps the kubelet from starving or killing the agent in the guest. Kith's configuration stays
	// the default.
	emulatedCPUPatch = `{"spec": {"template": {"spec": {"containers": [{"name": "agent", "livenessProbe": null, "resources": {"requests": {"cpu": "500m"}}}]}}}}`

	serverPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: default}
spec:
  podSelector: {matchLabels: {role: server}}
  ingress: [{from: [{podSelector: {matchLabels: {role: %s}}}]}]
`
)

// TestDistributionKernelEncryptsAndEnforces runs the server pod in the guest, so that the guest's kernel decrypts the
// traffic and enforces the policy.
func TestDistributionKernelEncryptsAndEnforces(t *testing.T) {
	l := startTestCluster(t)
	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	var targets []string
	for _, ip := range l.runFlowsPod("server", guestNode, "serve", ":9000") {
		targets = append(targets, net.JoinHostPort(ip, "9000"))
	}
	if len(targets) != len(l.PodCIDRs()) {
		t.Fatalf("the server is at %q, want an address in each of %s", targets, l.PodCIDRs())
	}
	capture, err := l.Capture()
	l.must(err)
	clientIPs := l.runFlowsPod("client", hostNode, append([]string{"hold", "1"}, targets...)...)
	l.runFlowsPod("denied", hostNode, append([]string{"probe"}, targets...)...)
	l.awaitEchoes(len(targets))
	l.awaitFlows("denied", "the denied pod has tried", func(s flowState) bool { return s.Attempts >= 20 })
	if s, err := l.readFlowState("denied"); err != nil || s.Reached > 0 {
		t.Errorf("the denied pod connected: %+v (%v)", s, err)
	}
	l.kubectl("delete", "pod", "denied", "--wait=false")

	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "none")))
	l.await("the policy cuts the open connections", l.checkClientStalled)
	// The guest responds to a status request in between, which shows that the policy stopped the echoes, not a slow
	// guest.
	cut, err := l.readFlowState("client")
	l.must(err)
	before := l.awaitGuestStatus("the agent reports", func(r agentStatus) bool { return r.Ready })
	if s, err := l.readFlowState("client"); err != nil || s.Echoes != cut.Echoes {
		t.Errorf("echoes continued after the policy denied them: %+v, then %+v (%v)", cut, s, err)
	}
	if before.Device.Kind != "kernel" {
		t.Errorf("the guest's WireGuard is %q, want kernel", before.Device.Kind)
	}
	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	l.awaitEchoes(len(targets))

	l.rotateKeys(before)
	l.awaitEchoes(len(targets))

	sources := strings.Fields(strings.ReplaceAll(l.kubectl("logs", "server"), "from ", ""))
	slices.Sort(sources)
	if slices.Sort(clientIPs); !slices.Equal(sources, clientIPs) {
		t.Errorf("the server received packets from %q, want only %q", sources, clientIPs)
	}
	seen, err := capture.Stop()
	if err != nil || seen.Leaks != 0 || seen.MissedAt != 0 || seen.Classes[cluster.WireGuardClass] == 0 {
		t.Errorf("want WireGuard and no pod IP on the underlay (%v):\n%s", err, seen)
	}
	if events := l.kubectl("get", "events", "-A", "--field-selector=reason=KernelDisagrees"); events != "" {
		t.Errorf("the kernel disagrees with the policies:\n%s", events)
	}
}

type testCluster struct {
	*cluster.Cluster
	t        *testing.T
	repoRoot string
}

func startTestCluster(t *testing.T) testCluster {
	ctx, l := t.Context(), testCluster{t: t}
	builder, err := artifacts.New(t.Output())
	l.must(err)
	l.repoRoot = filepath.Dir(builder.Module)
	set, err := builder.Cluster(ctx, artifacts.Tests)
	l.must(err)
	kith, err := builder.Kith(ctx)
	l.must(err)
	flows, err := builder.Image(ctx, "flows")
	l.must(err)
	kernel, err := guest.Fetch(ctx, builder)
	l.must(err)
	spec := cluster.Spec{Name: "dist", Nodes: 2, CNI: cluster.Kith, Owner: cluster.Self(),
		Stack: cmp.Or(cluster.Stack(os.Getenv("KITH_E2E_STACK")), cluster.IPv4)}
	l.Cluster, err = cluster.Up(ctx, filepath.Join(builder.Cache, "run"), spec, set, t.Output())
	if l.Cluster != nil {
		t.Cleanup(l.stop)
	}
	l.must(err)
	l.must(errors.Join(l.Load(ctx, kith), l.Load(ctx, flows)))
	l.kubectl("cordon", guestNode) // keeps CoreDNS off the emulated CPU
	l.must(l.MoveToGuest(ctx, guestNode, kernel))
	l.raiseEmulatorPriority(l.Members[1].Process.PID)
	l.kubectl("apply", "-f", filepath.Join(l.repoRoot, "deploy", "kith.yaml"))
	l.kubectl("-n", "kith-system", "patch", "daemonset/kith", "-p", emulatedCPUPatch)
	l.kubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=15m")
	release := l.kubectl("get", "node", guestNode, "-o", "jsonpath={.status.nodeInfo.kernelVersion}")
	if "linux-image-"+release != kernel.Package {
		t.Fatalf("%s runs Linux %s, want %s", guestNode, release, kernel.Package)
	}
	builder.Say("Kith is ready on Linux %s", release)
	return l
}

// raiseEmulatorPriority gives the emulator the CPU weight of three nodes. Its idle kubelet and runtime need a large
// part of a core, so a guest with a smaller share makes little progress, and uses more CPU time in total.
func (l testCluster) raiseEmulatorPriority(pid int) {
	// With autogroups, the nice value of a process counts only within its session.
	err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte("-5"), 0o644)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err := errors.Join(err, unix.Setpriority(unix.PRIO_PGRP, pid, -5)); err != nil {
		l.t.Logf("the guest keeps its priority, and will be slow on a busy machine: %v", err)
	}
}

func (l testCluster) stop() {
	if l.t.Failed() {
		dir := filepath.Join(l.repoRoot, "build", "logs", l.Name+"-nodes")
		l.t.Logf("the nodes' logs are in %s (%v)", dir, l.SaveLogs(context.Background(), dir))
	}
	l.must(l.Down())
}

func (l testCluster) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l testCluster) kubectl(args ...string) string {
	l.t.Helper()
	out, err := l.Kubectl(l.t.Context(), args...)
	l.must(err)
	return out
}

func (l testCluster) await(what string, check func() error) {
	l.t.Helper()
	start := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(start) > 6*time.Minute {
			l.t.Fatalf("waited until %s: %v", what, err)
		}
		time.Sleep(2 * time.Second)
	}
	l.t.Logf("%s after %s", what, time.Since(start).Round(time.Second))
}

// runFlowsPod starts a pod that runs the flows program, and returns the pod's IPs.
func (l testCluster) runFlowsPod(role, node string, args ...string) []string {
	l.t.Helper()
	l.kubectl(append([]string{"run", role, "--image", artifacts.FlowsImage, "--labels", "role=" + role, "--overrides",
		fmt.Sprintf(`{"spec": {"nodeName": %q, "terminationGracePeriodSeconds": 0}}`, node), "--"}, args...)...)
	l.kubectl("wait", "--for=condition=Ready", "--timeout=10m", "pod/"+role)
	return strings.Fields(l.kubectl("get", "pod", role, "-o", "jsonpath={.status.podIPs[*].ip}"))
}

type flowState struct{ Open, Echoes, Broken, Attempts, Reached int }

func (l testCluster) readFlowState(pod string) (s flowState, err error) {
	err = json.Unmarshal([]byte(l.kubectl("logs", "--tail=1", pod)), &s)
	if s.Broken > 0 {
		l.t.Fatalf("a connection of %s was reset: %+v", pod, s)
	}
	return s, err
}

func (l testCluster) awaitFlows(pod, what string, done func(flowState) bool) {
	l.t.Helper()
	l.await(what, func() error {
		if s, err := l.readFlowState(pod); err != nil || !done(s) {
			return fmt.Errorf("%+v (%v)", s, err)
		}
		return nil
	})
}

func (l testCluster) awaitEchoes(connections int) {
	l.t.Helper()
	before, _ := l.readFlowState("client") // zero until the pod prints its first line
	l.awaitFlows("client", "traffic flows", func(s flowState) bool { return s.Open == connections && s.Echoes > before.Echoes+20 })
}

// checkClientStalled returns nil if the client's counters, printed once per second, did not change over its last five
// lines.
func (l testCluster) checkClientStalled() error {
	lines := strings.Fields(l.kubectl("logs", "--tail=5", "client"))
	if len(lines) != 5 || lines[0] != lines[4] {
		return fmt.Errorf("the client reports %s", lines)
	}
	return nil
}

type agentStatus struct {
	Ready  bool
	Device struct{ Kind string }
	Keys   struct{ Generation, Settled uint64 }
}

func (l testCluster) awaitGuestStatus(what string, done func(agentStatus) bool) (r agentStatus) {
	l.t.Helper()
	agent := l.kubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+guestNode, "-o", "jsonpath={.items[0].metadata.name}")
	l.await(what, func() error {
		out, err := l.Kubectl(l.t.Context(), "-n", "kith-system", "exec", agent, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
		if err := errors.Join(err, json.Unmarshal([]byte(out), &r)); err != nil || !done(r) {
			return fmt.Errorf("%s (%v)", out, err)
		}
		return nil
	})
	return r
}

func (l testCluster) rotateKeys(before agentStatus) {
	kith := filepath.Join(l.repoRoot, "build", "image", "kith")
	if out, err := exec.CommandContext(l.t.Context(), kith, "mesh", "rotate", basics.RequestTimeout, "--kubeconfig", l.Kubeconfig()).CombinedOutput(); err != nil {
		l.t.Fatalf("kith mesh rotate: %v\n%s", err, out)
	}
	l.awaitGuestStatus("the guest sends with new keys", func(r agentStatus) bool { return r.Keys.Settled > before.Keys.Generation })
}
