//go:build e2e

package conformance

import (
	"bufio"
	"context"
	"flag"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const wantConformanceTests = 30

var reportPath = fixture.Flag(flag.String, "report", "KITH_CONFORMANCE_REPORT", "", "file for the report, in the format of upstream's conformance/reports")

// shared is the cluster of this package. TestMain sets it before the first test.
var shared fixture.Cluster

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "cnp", Nodes: 3}}.Run(m, &shared))
}

// TestClusterNetworkPolicyConformsToUpstream runs the whole conformance suite of network-policy-api. If the kernel has
// no SCTP sockets, the test pods emulate SCTP with raw packets.
func TestClusterNetworkPolicyConformsToUpstream(t *testing.T) {
	shared.For(t).LoadImage("conformance")
	suite, err := shared.Builder.Program(t.Context(), "cnp.test")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 31*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, suite, "-test.v", "-test.run=^TestConformance$", "-test.timeout=30m")
	cmd.Env = append(os.Environ(), "KUBECONFIG="+shared.Kubeconfig(), "REPORT="+*reportPath)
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
	shared.For(t).AwaitTerminatingNamespaces()
}
