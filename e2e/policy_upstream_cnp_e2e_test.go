//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

const wantConformanceTests = 30

// TestClusterNetworkPolicyConformsToUpstream runs the whole conformance suite of network-policy-api. If the kernel has
// no SCTP sockets, the test pods emulate SCTP with raw packets. KITH_CONFORMANCE_REPORT names a file for the report, in
// the format of upstream's conformance/reports directory.
func TestClusterNetworkPolicyConformsToUpstream(t *testing.T) {
	archive, err := sharedCluster.builder.Image(t.Context(), "conformance")
	if err == nil {
		err = sharedCluster.Load(t.Context(), archive)
	}
	if err != nil {
		t.Fatal(err)
	}
	suite, err := sharedCluster.builder.Program(t.Context(), "cnp.test")
	if err != nil {
		t.Fatal(err)
	}
	t.Parallel() // safe, because the suite's policies select only the suite's own pods; see runBesideConformance
	ctx, cancel := context.WithTimeout(t.Context(), 31*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, suite, "-test.v", "-test.run=^TestConformance$", "-test.timeout=30m")
	cmd.Env = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig(), "REPORT="+os.Getenv("KITH_CONFORMANCE_REPORT"))
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	result := regexp.MustCompile(`^    --- (PASS|FAIL|SKIP): TestConformance/(\S+) `)
	passed := 0
	var text strings.Builder
	for lines := bufio.NewScanner(out); lines.Scan(); {
		line := lines.Text()
		text.WriteString(line + "\n")
		switch m := result.FindStringSubmatch(line); {
		case m == nil:
		case m[1] == "PASS":
			passed++
			t.Logf("passed: %s", m[2])
		default:
			t.Errorf("%s: %s", m[1], m[2])
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("conformance suite: %v\n%s", err, text.String())
	}
	if passed != wantConformanceTests {
		t.Errorf("%d conformance tests passed, want %d", passed, wantConformanceTests)
	}
	awaitTerminatingNamespaces(ctx, t)
}
