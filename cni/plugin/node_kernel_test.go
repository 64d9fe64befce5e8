//go:build kernel

package plugin

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/internal/kithtest"
)

const inNamespaceEnv = "KITH_TEST_NAMESPACE"

// reexecInNamespaces runs the test again in a child process with its own network and mount namespaces. It returns true
// in the child, and false in the parent, which should then return.
func reexecInNamespaces(t *testing.T) bool {
	t.Helper()
	if os.Getenv(inNamespaceEnv) != "" {
		if err := kithtest.ResetInheritedSysctls(); err != nil {
			t.Fatal(err)
		}
		return true
	}
	downloadModules(t)
	cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), inNamespaceEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Errorf("in a namespace, which needs root: %v", err)
	}
	return false
}

// downloadModules downloads the modules that the tests build, because the test's network namespace has no connectivity.
func downloadModules(t *testing.T) {
	t.Helper()
	const plugins = "github.com/containernetworking/plugins/plugins/meta/"
	runCommand(t, "go", "list", "-deps", ".", plugins+"portmap", plugins+"bandwidth", plugins+"tuning", macvlanPackage, staticPackage)
	runCommand(t, "go", "-C", "testdata/runtime", "list", "-deps", ".")
}

// testNode is a node whose agent runs in a separate process, so that tests can kill it.
type testNode struct {
	dir      string
	runtime  *libcni.CNIConfig
	confList *libcni.NetworkConfigList
	agent    *exec.Cmd
}

func newTestNode(t *testing.T, version string) *testNode {
	t.Helper()
	runCommand(t, "ip", "link", "set", "lo", "up")
	runCommand(t, "ip", "addr", "replace", "192.0.2.1/32", "dev", "lo")
	runCommand(t, "ip", "addr", "replace", "2001:db8::1/128", "dev", "lo")
	dir, bin := t.TempDir(), t.TempDir()
	runCommand(t, "go", "build", "-o", bin+"/kith-cni", "github.com/kithnet/kith/cmd/kith-cni")
	n := &testNode{
		dir:      dir,
		runtime:  libcni.NewCNIConfigWithCacheDir([]string{bin}, t.TempDir(), nil),
		confList: newConfList(t, version, filepath.Join(dir, "run", "agent.sock")),
	}
	n.startAgent(t)
	t.Cleanup(func() { n.stopAgent(t, syscall.SIGKILL) })
	return n
}

func (n *testNode) startAgent(t *testing.T) {
	t.Helper()
	n.startAgentCommand(t, exec.Command("/proc/self/exe"))
}

func (n *testNode) startAgentCommand(t *testing.T, agent *exec.Cmd) {
	t.Helper()
	n.agent = agent
	n.agent.Env = append(os.Environ(), agentDirEnv+"="+n.dir)
	n.agent.Stderr = os.Stderr
	n.agent.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// Pdeathsig fires when the thread that started the child exits, so keep that thread alive.
	runtime.LockOSThread()
	if err := n.agent.Start(); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		conn, err := net.Dial("unix", filepath.Join(n.dir, "run", "agent.sock"))
		if err == nil {
			_ = conn.Close()
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the agent does not start: %v", err)
		}
	}
}

func (n *testNode) stopAgent(t *testing.T, signal os.Signal) {
	t.Helper()
	if n.agent == nil {
		return
	}
	_ = n.agent.Process.Signal(signal)
	err := n.agent.Wait()
	if signal == syscall.SIGTERM && err != nil {
		t.Errorf("agent: %v", err)
	}
	n.agent = nil
}

func (n *testNode) addPod(t *testing.T, id, netns string) *libcni.RuntimeConf {
	t.Helper()
	conf := newRuntimeConf(id, netns)
	if _, err := n.runtime.AddNetworkList(context.Background(), n.confList, conf); err != nil {
		t.Fatalf("ADD %s: %v", id, err)
	}
	return conf
}

// leakedState waits for the agent to finish pending DELs, and then describes all remaining attachment state: IPAM
// records, the fake policy gate's files, pending DELs, links, routes and neighbors. It returns "" if there is none. As
// a side effect, it restarts the agent.
func (n *testNode) leakedState(t *testing.T) string {
	t.Helper()
	for end := time.Now().Add(40 * time.Second); n.pendingDelCount() > 0 && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
	n.stopAgent(t, syscall.SIGTERM)
	defer n.startAgent(t)
	store, err := ipam.Open(filepath.Join(n.dir, "ipam"))
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, a := range store.List() {
		left = append(left, a.Key.String()+"\n")
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"gate", filepath.Join("run", cni.PendingDir)} {
		entries, _ := os.ReadDir(filepath.Join(n.dir, dir))
		for _, e := range entries {
			left = append(left, dir+"/"+e.Name()+"\n")
		}
	}
	out := runCommand(t, "ip", "-o", "link") + runCommand(t, "ip", "route") + runCommand(t, "ip", "-6", "route") + runCommand(t, "ip", "neigh")
	for line := range strings.Lines(out) {
		if strings.Contains(line, "kith-") {
			left = append(left, line)
		}
	}
	return strings.Join(left, "")
}

// pendingDelCount counts the DELs that are queued for the agent.
func (n *testNode) pendingDelCount() int {
	entries, _ := os.ReadDir(filepath.Join(n.dir, "run", cni.PendingDir))
	return len(entries)
}

func runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

func runInNetns(t *testing.T, netns string, args ...string) string {
	t.Helper()
	return runCommand(t, append([]string{"nsenter", "--net=" + netns}, args...)...)
}
