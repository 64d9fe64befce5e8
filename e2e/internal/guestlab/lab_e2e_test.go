//go:build e2e

package guestlab

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	guestCheckout = "/kith"
	guestNodesDir = "/root/.cache/kith/run/lab/nodes"
)

// clusterTests returns the tests of package e2e that depend on the WireGuard implementation or the cgroup version, and
// that need only two nodes and the demo's images. Importing the agnhost image would add minutes.
func clusterTests() []string {
	return []string{
		"TestAgentListensOnlyOnExpectedSockets",
		"TestHostSysctlsAreUnchanged",
		"TestAgentKillKeepsConnectionsAndPolicy",
		"TestConnectionsSurviveKillingWireGuard",
	}
}

// TestLabWorksWithCgroupV2AndKernelWireGuard runs the demo in a guest, and then the cluster tests on the demo's
// cluster. Finally it power-cycles a node and removes the cluster.
func TestLabWorksWithCgroupV2AndKernelWireGuard(t *testing.T) {
	g := bootGuest(t)
	g.expectOutput(t, "stat --file-system --format=%T /sys/fs/cgroup; cat /proc/1/comm", "cgroup2fs\nsystemd")
	g.run(t, "KEEP=1 NO_COLOR=1 KITH_E2E_NODES=2 ./demo")
	g.checkKernelWireGuard(t)
	g.run(t, "./lab kubectl delete pods --all -n default && ./lab kubectl delete namespace shop")
	for _, name := range clusterTests() {
		t.Run(name, func(t *testing.T) {
			if out := g.run(t, "KITH_E2E_CLUSTER=lab ./e2e.test -test.v -test.run='^"+name+"$'"); !strings.Contains(out, "--- PASS: "+name+" ") {
				t.Error("the test was skipped or does not exist")
			}
		})
	}
	g.run(t, "./lab restart lab-n2")
	g.checkKernelWireGuard(t)
	if t.Failed() {
		return // keep the nodes' logs
	}
	g.run(t, "./lab down")
	g.expectOutput(t, "ip netns list; find /sys/fs/cgroup -maxdepth 1 -name 'lab-*'", "")
}

// labGuest is a guest that has the prebuilt checkout.
type labGuest struct{ *guest.Machine }

func bootGuest(t *testing.T) labGuest {
	builder, err := artifacts.New(t.Output())
	fixture.Must(t, err)
	kernel, err := guest.Fetch(t.Context(), builder)
	fixture.Must(t, err)
	// A fixed name lets this run remove the disk that a killed run left behind.
	dir := filepath.Join(builder.Cache, "guest", "lab")
	fixture.Must(t, os.RemoveAll(dir))
	t.Cleanup(func() { fixture.Must(t, os.RemoveAll(dir)) })
	writeCheckout(t, builder, filepath.Join(dir, "tree", guestCheckout))
	fixture.Must(t, guest.PrepareMachine(t.Context(), builder, kernel, dir))
	// The guest outlives the test's context, so that the cleanup can collect its logs.
	machine, err := guest.Boot(context.WithoutCancel(t.Context()), kernel, dir)
	fixture.Must(t, err)
	t.Cleanup(func() {
		defer machine.Stop()
		if t.Failed() {
			saveLogs(t, machine, dir, filepath.Join(filepath.Dir(builder.Module), "build", "logs", "guest-lab-nodes"))
		}
	})
	fixture.RaiseEmulatorPriority(t, machine.PID())
	builder.Logf("%s has booted; its shell is at %s", kernel.Package, filepath.Join(dir, "shell.sock"))
	return labGuest{machine}
}

// writeCheckout writes the artifacts, the demo, the lab command and the cluster tests to dir.
func writeCheckout(t *testing.T, builder *artifacts.Builder, dir string) {
	fixture.Must(t, builder.WritePrebuilt(t.Context(), dir, "flows"))
	for _, args := range [][]string{
		{"build", "-o", dir + "/", "./cmd/demo", "./cmd/lab"},
		{"test", "-c", "-vet=off", "-tags", "e2e", "-o", filepath.Join(dir, "e2e.test"), "."},
	} {
		build := exec.CommandContext(t.Context(), "go", args...)
		build.Dir, build.Env = builder.Module, append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", build, err, out)
		}
	}
}

func saveLogs(t *testing.T, machine *guest.Machine, machineDir, to string) {
	fixture.Must(t, os.RemoveAll(to))
	for _, node := range []string{"lab-n1", "lab-n2"} {
		fixture.Must(t, machine.CopyOut(context.Background(), filepath.Join(guestNodesDir, node, "log"), filepath.Join(to, node)))
	}
	console, err := os.ReadFile(filepath.Join(machineDir, "console.log"))
	t.Logf("the nodes' logs are in %s; the guest's console (%v):\n%s", to, err, console)
}

// run runs a command in the guest's checkout, logs its output and returns it. It fails the test if the command fails.
func (g labGuest) run(t *testing.T, command string) string {
	t.Helper()
	t.Log("$", command)
	var out strings.Builder
	fixture.Must(t, g.Run("cd "+guestCheckout+"; export "+artifacts.PrebuiltEnv+"=1; "+command, io.MultiWriter(&out, t.Output())))
	return strings.TrimSpace(out.String())
}

func (g labGuest) expectOutput(t *testing.T, command, want string) {
	t.Helper()
	if got := g.run(t, command); got != want {
		t.Fatalf("%s: got %q, want %q", command, got, want)
	}
}

// checkKernelWireGuard waits up to five minutes of the guest's time until kith status finds no problem, and checks that
// both agents report kernel WireGuard.
func (g labGuest) checkKernelWireGuard(t *testing.T) {
	t.Helper()
	g.run(t, `timeout 300 sh -c 'export KUBECONFIG=$(./lab kubeconfig); `+
		`until build/image/kith status -o json >/tmp/status.json 2>/dev/null; do sleep 5; done' || { cat /tmp/status.json; false; }`)
	var out strings.Builder
	fixture.Must(t, g.Run("cat /tmp/status.json", &out))
	var status fixture.ClusterStatus
	fixture.Must(t, json.Unmarshal([]byte(out.String()), &status))
	if len(status.Nodes) != 2 || !status.All(func(r fixture.AgentStatus) bool { return r.Ready && r.Device.Kind == "kernel" }) {
		t.Fatalf("got %+v, want two ready agents with kernel WireGuard", status)
	}
}
