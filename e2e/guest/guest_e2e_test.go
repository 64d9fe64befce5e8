//go:build e2e

package guest_test

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/guest"
)

// packageTimeout limits one package's tests in the guest. They take two minutes on an idle machine.
const packageTimeout = 20 * time.Minute

// repoRoot is the root module's directory, relative to this package.
const repoRoot = "../.."

// TestMeshKernelTestsPassInGuest runs the kernel tests of overlay/wireguard in a QEMU guest, against in-kernel
// WireGuard. On the host, those tests use wireguard-go. KITH_WIREGUARD=kernel makes them fail instead of falling back
// to wireguard-go.
func TestMeshKernelTestsPassInGuest(t *testing.T) {
	runPackage(t, "overlay/wireguard", guest.Job{Env: []string{"KITH_WIREGUARD=kernel"}})
}

// TestPolicyKernelTestsPassInGuest runs the kernel tests of policy/nft and policy/internal/datapathtest on a stock
// distribution kernel, which is older than many hosts' kernels. Checks that use the nft tool run only on the host,
// because older nft versions write rules that this kernel rejects.
func TestPolicyKernelTestsPassInGuest(t *testing.T) {
	env := []string{"KITH_NFT=absent", "KITH_IPVS=required", "KITH_IFB=required"}
	for _, name := range []string{"KITH_SEED", "KITH_CLUSTERS", "KITH_SEQUENCES"} {
		env = append(env, name+"="+os.Getenv(name))
	}
	for _, pkg := range []string{"policy/nft", "policy/internal/datapathtest"} {
		t.Run(filepath.Base(pkg), func(t *testing.T) { runPackage(t, pkg, guest.Job{Env: env}) })
	}
}

// TestAgentKernelTestsPassInGuest runs the agent's test of forged ICMP errors with in-kernel WireGuard, which fragments
// its packets according to the kernel's cached path MTU. It also runs the node encryption tests.
func TestAgentKernelTestsPassInGuest(t *testing.T) {
	runPackage(t, "cmd/kith-agent/internal/agent", guest.Job{
		Args: []string{"-test.run=TestForgedICMPDoesNotLowerConfirmedPathMTU|" + nodeEncryptionTests}, Env: []string{"KITH_WIREGUARD=kernel", "KITH_IPVS=required"},
	})
}

// TestFirewallKernelTestsPassInGuest runs the node firewall's tests on a kernel that attaches conntrack entries to
// NFLOG messages, and has no owned tables.
func TestFirewallKernelTestsPassInGuest(t *testing.T) {
	runPackage(t, "internal/nodefirewall/kernel", guest.Job{Args: []string{"-test.run=^TestNodeFirewall"}, Env: []string{"KITH_FIREWALLS=5"}})
}

// nodeEncryptionTests is a -test.run pattern for the agent's node encryption tests.
const nodeEncryptionTests = "TestForeignRoutingRuleDoesNotLeakNodeTraffic|" +
	"TestIPVSToNodeAddressUsesTheTunnel|" +
	"TestRebootedNodeReachesPeerBeforeItsAgentStarts|" +
	"TestAddressesMissingFromNodeStatusStayReachable|" +
	"TestForgedCleartextPacketCannotDivertConnectionFromTunnel|" +
	"TestMasqueradingKeepsPrivilegedSourcePortsBelow1024"

// runWithRetry runs the job, and retries up to twice after a known emulator fault. While the kernel patches its own
// code on one virtual CPU, the other CPU can hit the temporary int3 breakpoint, which does not happen on real hardware.
// The guest's init process prevents the most frequent patches (see pinNetfilterHooks and pinWireGuardSocket in package
// init).
func runWithRetry(t *testing.T, kernel guest.Kernel, job guest.Job) (int, error) {
	t.Helper()
	for try := 1; ; try++ {
		var console bytes.Buffer
		code, err := guest.Run(t.Context(), kernel, job, io.MultiWriter(t.Output(), &console))
		if err == nil || try == 3 || !strings.Contains(console.String(), "Oops: int3") {
			relogFailures(t, console.String())
			return code, err
		}
		t.Logf("THE EMULATOR FAILED, running all tests again: %v", err)
	}
}

// relogFailures logs the last console lines of each failed test again, because they are buried in thousands of lines of
// output.
func relogFailures(t *testing.T, console string) {
	t.Helper()
	lines := strings.Split(console, "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, "--- FAIL: ") {
			t.Logf("in the guest:\n%s", strings.Join(lines[max(0, i-10):i+1], "\n"))
		}
	}
}

// runPackage compiles a package's tests, including kernel tests, and runs them in a guest. KITH_GUEST_RUN selects a
// subset.
func runPackage(t *testing.T, pkg string, job guest.Job) {
	t.Helper()
	job.Program = filepath.Join(t.TempDir(), "tests")
	compile := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-tags", "kernel", "-c", "-o", job.Program, "./"+pkg)
	compile.Dir = repoRoot
	compile.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64")
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("compile the tests of %s: %v\n%s", pkg, err, out)
	}
	builder, err := artifacts.New(t.Output())
	if err != nil {
		t.Fatal(err)
	}
	kernel, err := guest.Fetch(t.Context(), builder)
	if err != nil {
		t.Fatal(err)
	}
	if only := os.Getenv("KITH_GUEST_RUN"); only != "" {
		job.Args = append(job.Args, "-test.run="+only)
	}
	job.Args = append(job.Args, "-test.v", "-test.timeout="+(packageTimeout-30*time.Second).String())
	job.Timeout = packageTimeout
	if data := filepath.Join(repoRoot, pkg, "testdata"); fileExists(data) {
		if job.Files == nil {
			job.Files = map[string]string{}
		}
		job.Files["testdata"] = data
	}
	code, err := runWithRetry(t, kernel, job)
	if err != nil {
		t.Fatal(err)
	}
	if code != 0 {
		t.Errorf("the tests of %s exited with code %d in the guest", pkg, code)
	}
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
