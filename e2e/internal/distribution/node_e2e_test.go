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
	emulatedCPU = `{"spec": {"template": {"spec": {"containers": [{"name": "agent", "livenessProbe": null, "resources": {"requests": {"cpu": "500m"}}}]}}}}`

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
func TestDistributionKernelNode(t *testing.T) {
	l := start(t)
	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	var targets []string
	for _, ip := range l.pod("server", guestNode, "serve", ":9000") {
		targets = append(targets, net.JoinHostPort(ip, "9000"))
	}
	if len(targets) != len(l.PodCIDRs()) {
		t.Fatalf("the server is at %q, want an address in each of %s", targets, l.PodCIDRs())
	}
	capture, err := l.Capture()
	l.must(err)
	clientIPs := l.pod("client", hostNode, append([]string{"hold", "1"}, targets...)...)
	l.pod("denied", hostNode, append([]string{"probe"}, targets...)...)
	l.awaitEchoes(len(targets))
	l.awaitFlows("denied", "the denied pod has tried", func(s flowState) bool { return s.Attempts >= 20 })
	if s, err := l.flows("denied"); err != nil || s.Reached > 0 {
		t.Errorf("the denied pod connected: %+v (%v)", s, err)
	}
	l.kubectl("delete", "pod", "denied", "--wait=false")

	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "none")))
	l.await("the policy cuts the open connections", l.stalled)
	// The guest responds to a status request in between, which shows that the policy stopped the echoes, not a slow
	// guest.
	cut, err := l.flows("client")
	l.must(err)
	before := l.awaitReport("the agent reports", func(r report) bool { return r.Ready })
	if s, err := l.flows("client"); err != nil || s.Echoes != cut.Echoes {
		t.Errorf("echoes went on after the cut: %+v, then %+v (%v)", cut, s, err)
	}
	if before.Device.Kind != "kernel" {
		t.Errorf("the guest's WireGuard is %q, want kernel", before.Device.Kind)
	}
	l.must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	l.awaitEchoes(len(targets))

	l.rotate(before)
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

type lab struct {
	*cluster.Cluster
	t    *testing.T
	root string
}

func start(t *testing.T) lab {
	ctx, l := t.Context(), lab{t: t}
	builder, err := artifacts.New(t.Output())
	l.must(err)
	l.root = filepath.Dir(builder.Module)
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
	l.prioritize(l.Members[1].Process.PID)
	l.kubectl("apply", "-f", filepath.Join(l.root, "deploy", "kith.yaml"))
	l.kubectl("-n", "kith-system", "patch", "daemonset/kith", "-p", emulatedCPU)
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
func (l lab) prioritize(pid int) {
	// With autogroups, the nice value of a process counts only within its session.
	err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte("-5"), 0o644)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err := errors.Join(err, unix.Setpriority(unix.PRIO_PGRP, pid, -5)); err != nil {
		l.t.Logf("the guest keeps its priority, and will be slow on a busy machine: %v", err)
	}
}

func (l lab) stop() {
	if l.t.Failed() {
		dir := filepath.Join(l.root, "build", "logs", l.Name+"-nodes")
		l.t.Logf("the nodes' logs are in %s (%v)", dir, l.SaveLogs(context.Background(), dir))
	}
	l.must(l.Down())
}

func (l lab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l lab) kubectl(args ...string) string {
	l.t.Helper()
	out, err := l.Kubectl(l.t.Context(), args...)
	l.must(err)
	return out
}

func (l lab) await(what string, check func() error) {
	l.t.Helper()
	began := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(began) > 6*time.Minute {
			l.t.Fatalf("waited until %s: %v", what, err)
		}
		time.Sleep(2 * time.Second)
	}
	l.t.Logf("%s after %s", what, time.Since(began).Round(time.Second))
}

// runFlowsPod starts a pod that runs the flows program, and returns the pod's IPs.
func (l lab) pod(role, node string, args ...string) []string {
	l.t.Helper()
	l.kubectl(append([]string{"run", role, "--image", artifacts.FlowsImage, "--labels", "role=" + role, "--overrides",
		fmt.Sprintf(`{"spec": {"nodeName": %q, "terminationGracePeriodSeconds": 0}}`, node), "--"}, args...)...)
	l.kubectl("wait", "--for=condition=Ready", "--timeout=10m", "pod/"+role)
	return strings.Fields(l.kubectl("get", "pod", role, "-o", "jsonpath={.status.podIPs[*].ip}"))
}

type flowState struct{ Open, Echoes, Broken, Attempts, Reached int }

func (l lab) flows(pod string) (s flowState, err error) {
	err = json.Unmarshal([]byte(l.kubectl("logs", "--tail=1", pod)), &s)
	if s.Broken > 0 {
		l.t.Fatalf("a connection of %s was reset: %+v", pod, s)
	}
	return s, err
}

func (l lab) awaitFlows(pod, what string, reached func(flowState) bool) {
	l.t.Helper()
	l.await(what, func() error {
		if s, err := l.flows(pod); err != nil || !reached(s) {
			return fmt.Errorf("%+v (%v)", s, err)
		}
		return nil
	})
}

func (l lab) awaitEchoes(connections int) {
	l.t.Helper()
	before, _ := l.flows("client") // zero until the pod prints its first line
	l.awaitFlows("client", "traffic flows", func(s flowState) bool { return s.Open == connections && s.Echoes > before.Echoes+20 })
}

// checkClientStalled returns nil if the client's counters, printed once per second, did not change over its last five
// lines.
func (l lab) stalled() error {
	lines := strings.Fields(l.kubectl("logs", "--tail=5", "client"))
	if len(lines) != 5 || lines[0] != lines[4] {
		return fmt.Errorf("the client reports %s", lines)
	}
	return nil
}

type report struct {
	Ready  bool
	Device struct{ Kind string }
	Keys   struct{ Generation, Settled uint64 }
}

func (l lab) awaitReport(what string, reached func(report) bool) (r report) {
	l.t.Helper()
	agent := l.kubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+guestNode, "-o", "jsonpath={.items[0].metadata.name}")
	l.await(what, func() error {
		out, err := l.Kubectl(l.t.Context(), "-n", "kith-system", "exec", agent, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
		if err := errors.Join(err, json.Unmarshal([]byte(out), &r)); err != nil || !reached(r) {
			return fmt.Errorf("%s (%v)", out, err)
		}
		return nil
	})
	return r
}

func (l lab) rotate(before report) {
	kith := filepath.Join(l.root, "build", "image", "kith")
	if out, err := exec.CommandContext(l.t.Context(), kith, "mesh", "rotate", basics.RequestTimeout, "--kubeconfig", l.Kubeconfig()).CombinedOutput(); err != nil {
		l.t.Fatalf("kith mesh rotate: %v\n%s", err, out)
	}
	l.awaitReport("the guest sends with new keys", func(r report) bool { return r.Keys.Settled > before.Keys.Generation })
}
