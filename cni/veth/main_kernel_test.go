//go:build kernel

package veth

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

const inNamespaceEnv = "KITH_TEST_NAMESPACE"

// TestMain re-executes the tests in new network and mount namespaces.
func TestMain(m *testing.M) {
	if os.Getenv(inNamespaceEnv) != "" {
		if err := kithtest.ResetInheritedSysctls(); err != nil {
			log.Fatal(err)
		}
		os.Exit(m.Run())
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), inNamespaceEnv+"=1")
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "kernel tests, which need root:", err)
		os.Exit(1)
	}
}

// setUpNode configures the test's network namespace like a node, with node IPs and forwarding.
func setUpNode(t *testing.T) *Links {
	t.Helper()
	run(t, "ip", "link", "set", "lo", "up")
	for _, addr := range []string{"192.0.2.1/32", "2001:db8::1/128"} {
		run(t, "ip", "addr", "replace", addr, "dev", "lo")
	}
	l := New("/proc/sys")
	if err := l.EnableIPv4Forwarding(); err != nil {
		t.Fatal(err)
	}
	if err := l.EnableIPv6Forwarding(); err != nil {
		t.Fatal(err)
	}
	return l
}

// newSandbox creates a network namespace with its loopback up, and returns its path.
func newSandbox(t *testing.T) string {
	t.Helper()
	path := kithtest.Sandbox(t)
	runInNetns(t, path, "ip", "link", "set", "lo", "up")
	return path
}

func run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

func runInNetns(t *testing.T, netns string, args ...string) string {
	t.Helper()
	return run(t, append([]string{"nsenter", "--net=" + netns}, args...)...)
}
