//go:build e2e

package guest_test

import (
	"bytes"
	"cmp"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

var guestRun = flag.String("guest-run", os.Getenv("KITH_GUEST_RUN"), "`pattern` of the tests to run in the guest")

// These timeouts limit one package's tests in the guest. The marked tests take two minutes on an idle machine, and all
// of a package's tests can take twenty on a busy one.
const packageTimeout, fullPackageTimeout = 20 * time.Minute, time.Hour

// repoRoot is the root module's directory, relative to this package.
const repoRoot = "../.."

// TestMeshKernelTestsPassInGuest runs the kernel tests of overlay/wireguard in a QEMU guest, against in-kernel
// WireGuard. On the host, those tests use wireguard-go. KITH_WIREGUARD=kernel makes them fail instead of falling back
// to wireguard-go.
func TestMeshKernelTestsPassInGuest(t *testing.T) {
	runPackage(t, "overlay/wireguard", ".", "KITH_WIREGUARD=kernel", "KITH_IPVS=required")
}

// TestPolicyKernelTestsPassInGuest runs the kernel tests of policy/nft and policy/internal/datapathtest on a stock
// distribution kernel, which is older than many hosts' kernels. Checks that use the nft tool run only on the host,
// because older nft versions write rules that this kernel rejects.
func TestPolicyKernelTestsPassInGuest(t *testing.T) {
	for _, pkg := range []string{"policy/nft", "policy/internal/datapathtest"} {
		t.Run(filepath.Base(pkg), func(t *testing.T) {
			runPackage(t, pkg, ".", "KITH_NFT=absent", "KITH_IPVS=required", "KITH_IFB=required")
		})
	}
}

// TestAgentKernelTestsPassInGuest runs the agent's test of forged ICMP errors with in-kernel WireGuard, which fragments
// its packets according to the kernel's cached path MTU. It also runs the node encryption tests.
func TestAgentKernelTestsPassInGuest(t *testing.T) {
	const pkg = "agent"
	runPackage(t, pkg, markedTests(t, pkg), "KITH_WIREGUARD=kernel", "KITH_IPVS=required")
}

// TestFirewallKernelTestsPassInGuest runs the node firewall's tests on a kernel that attaches conntrack entries to
// NFLOG messages, and has no owned tables.
func TestFirewallKernelTestsPassInGuest(t *testing.T) {
	runPackage(t, "policy/nodefirewall/kernel", "^TestNodeFirewall", "KITH_SCALE=0.15", "KITH_IPVS=required")
}

// TestGuestSurvivesKernelCodePatching checks the emulator's settings. With a host thread per virtual CPU, this guest
// hangs.
func TestGuestSurvivesKernelCodePatching(t *testing.T) {
	fixture.SkipUnlessFull(t, "checks only the emulator")
	runJob(t, guest.Job{Program: compile(t, "testdata/patchkernel", "build"), Args: []string{"200"}})
}

// markedTests returns a -test.run pattern for the tests of a package that have the directive //kith:guest, or "" if
// there are none. The directive marks a test that needs kernel WireGuard, IPVS or IFB devices, which the host may lack,
// or whose subject differs between kernel versions.
func markedTests(t *testing.T, pkg string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repoRoot, pkg, "*_kernel_test.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("found no kernel tests in %s (%v)", pkg, err)
	}
	marked := regexp.MustCompile(`(?m)^//kith:guest\nfunc (\w+)`)
	var patterns []string
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range marked.FindAllSubmatch(source, -1) {
			patterns = append(patterns, "^"+string(m[1])+"$")
		}
	}
	return strings.Join(patterns, "|")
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

// runPackage runs the marked tests of a package in a guest, with the variables in env. At full length, it runs the tests
// that match fullPattern instead.
func runPackage(t *testing.T, pkg, fullPattern string, env ...string) {
	t.Helper()
	pattern, timeout := cmp.Or(*guestRun, markedTests(t, pkg)), packageTimeout
	if os.Getenv("KITH_SCALE") == "full" {
		pattern, timeout = cmp.Or(*guestRun, fullPattern), fullPackageTimeout
	}
	if pattern == "" {
		t.Fatalf("%s has no test with //kith:guest: add the directive to a test that must run in the guest", pkg)
	}
	// The caller's settings come first, because a Go program uses the first of duplicate variables. The scale "full" is
	// not passed on, because emulation is too slow for more cases per test.
	for _, name := range []string{"KITH_SEED", "KITH_SCALE", "KITH_CLUSTERS", "KITH_SEQUENCES"} {
		if value := os.Getenv(name); value != "" && value != "full" {
			env = append([]string{name + "=" + value}, env...)
		}
	}
	job := guest.Job{
		Program: compile(t, filepath.Join(repoRoot, pkg), "test", "-vet=off", "-tags=kernel", "-c"),
		Args:    []string{"-test.v", "-test.run=" + pattern, "-test.timeout=" + (timeout - 30*time.Second).String()},
		Env:     env, Timeout: timeout,
	}
	if data := filepath.Join(repoRoot, pkg, "testdata"); fileExists(data) {
		job.Files = map[string]string{"testdata": data}
	}
	runJob(t, job)
}

// compile runs the go command with args in dir, and returns the path of the static program that it built.
func compile(t *testing.T, dir string, args ...string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "tests")
	cmd := exec.CommandContext(t.Context(), "go", append(args, "-ldflags=-s -w", "-o", program)...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("compile %s: %v\n%s", dir, err, out)
	}
	return program
}

// runJob runs a program in a guest, and requires the exit code 0.
func runJob(t *testing.T, job guest.Job) {
	t.Helper()
	builder, err := artifacts.New(t.Output())
	if err != nil {
		t.Fatal(err)
	}
	kernel, err := guest.Fetch(t.Context(), builder)
	if err != nil {
		t.Fatal(err)
	}
	var console bytes.Buffer
	code, err := guest.Run(t.Context(), kernel, job, io.MultiWriter(t.Output(), &console))
	relogFailures(t, console.String())
	if err != nil || code != 0 {
		t.Errorf("got exit code %d and error %v from the guest, want 0", code, err)
	}
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
