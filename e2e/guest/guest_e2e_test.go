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

// limit is the time one package's tests have in the guest; they need two minutes on a machine that is not busy.
const limit = 20 * time.Minute

// repository is the root module, seen from this package's folder.
const repository = "../.."

// TestKernelWireGuardGuest runs the mesh's kernel tests, the ones wireguard-go passes on the host, on a kernel
// that has WireGuard: the variable makes them fail rather than fall back.
func TestKernelWireGuardGuest(t *testing.T) {
	runPackage(t, "overlay/wireguard", guest.Job{Env: []string{"KITH_WIREGUARD=kernel"}})
}

// TestPolicyGuest runs the ruleset's kernel tests on a stock distribution kernel, older than many hosts' own. What
// they ask the nft tool is left to the host: the tool's older versions write rules that this kernel refuses.
func TestPolicyGuest(t *testing.T) {
	env := []string{"KITH_NFT=absent", "KITH_IPVS=required", "KITH_IFB=required"}
	for _, name := range []string{"KITH_SEED", "KITH_CLUSTERS", "KITH_SEQUENCES"} {
		env = append(env, name+"="+os.Getenv(name))
	}
	runPackage(t, "policy/nft", guest.Job{Env: env})
}

// TestForgedSizesGuest runs the agent's test of forged ICMP errors with the kernel's WireGuard, which cuts its packets by what
// the kernel believes of the way. It also runs those of node encryption.
func TestForgedSizesGuest(t *testing.T) {
	runPackage(t, "cmd/kith-agent", guest.Job{
		Args: []string{"-test.run=TestForgedSizesCutNoTunnel|" + nodeGuardTests}, Env: []string{"KITH_WIREGUARD=kernel", "KITH_IPVS=required"},
	})
}

// nodeGuardTests are the agent's tests of node encryption.
const nodeGuardTests = "TestForeignRuleExposesNoNodeTraffic|" +
	"TestIPVSToNodeAddressUsesTheTunnel|" +
	"TestRebootedNodeReachesItsPeer|" +
	"TestUnreportedAddressesAreReachable|" +
	"TestForgedCleartextDivertsNoConnection|" +
	"TestPrivilegedSourcePortStaysPrivileged"

// run boots again, twice at most, if the emulator was at fault: one of two processors ran into an instruction that the
// kernel, on the other, was about to patch. A real processor does not see the breakpoint that stands there meanwhile. The
// guest's process 1 keeps the kernel from patching what tests meet most often (holdHooks, holdWireGuard).
func run(t *testing.T, kernel guest.Kernel, job guest.Job) (int, error) {
	t.Helper()
	for try := 1; ; try++ {
		var console bytes.Buffer
		code, err := guest.Run(t.Context(), kernel, job, io.MultiWriter(t.Output(), &console))
		if err == nil || try == 3 || !strings.Contains(console.String(), "Oops: int3") {
			repeatFailures(t, console.String())
			return code, err
		}
		t.Logf("THE EMULATOR FAILED, all is run once more: %v", err)
	}
}

// repeatFailures logs the last lines of each test that failed in the guest: there they stand before thousands of others.
func repeatFailures(t *testing.T, console string) {
	t.Helper()
	lines := strings.Split(console, "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, "--- FAIL: ") {
			t.Logf("in the guest:\n%s", strings.Join(lines[max(0, i-10):i+1], "\n"))
		}
	}
}

// runPackage compiles all tests of a package, kernel tests included, and runs them in a guest: those that KITH_GUEST_RUN names,
// or all.
func runPackage(t *testing.T, pkg string, job guest.Job) {
	t.Helper()
	job.Program = filepath.Join(t.TempDir(), "tests")
	compile := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-tags", "kernel", "-c", "-o", job.Program, "./"+pkg)
	compile.Dir = repository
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
	job.Args = append(job.Args, "-test.v", "-test.timeout="+(limit-30*time.Second).String())
	job.Timeout = limit
	if data := filepath.Join(repository, pkg, "testdata"); exists(data) {
		if job.Files == nil {
			job.Files = map[string]string{}
		}
		job.Files["testdata"] = data
	}
	code, err := run(t, kernel, job)
	if err != nil {
		t.Fatal(err)
	}
	if code != 0 {
		t.Errorf("the tests of %s ended with code %d in the guest", pkg, code)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
