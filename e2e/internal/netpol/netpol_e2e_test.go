//go:build e2e

package netpol

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	allSpecs = 47
	// sctpSpecPattern matches the names of the specs that need SCTP sockets, which some kernels lack. Those specs are
	// skipped. Specs that only create SCTP policies still run.
	sctpSpecPattern = "SCTPConnectivity"
)

// shared is the cluster of this package. TestMain sets it before the first test.
var shared fixture.Cluster

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "netpol", Nodes: 3}}.Run(m, &shared))
}

// sampleSpecs returns the specs of a short run, as parts of their names: one for each kind of peer, port and update.
func sampleSpecs() []string {
	return []string{
		"should support a 'default-deny-all' policy",
		"should enforce policy based on PodSelector and NamespaceSelector",
		"should enforce policy based on PodSelector or NamespaceSelector",
		"should enforce policy based on PodSelector with MatchExpressions",
		"should enforce except clause",
		"should allow ingress access on one named port",
		"should allow egress access on one named port",
		"using UDP should enforce policy based on Ports",
		"should not mistakenly treat 'protocol: SCTP'",
		"should enforce multiple egress policies",
		"should work with Ingress, Egress specified together",
		"should enforce updated policy",
		"should deny ingress access to updated pod",
		"should allow ingress access from updated namespace",
		"should stop enforcing policies after they are deleted",
	}
}

// focus matches the names of the specs of this run.
var focus = regexp.MustCompile(fixture.ShortOrFull("Netpol.*("+strings.Join(sampleSpecs(), "|")+")", "Netpol"))

// specReport is the part of Ginkgo's JSON report that this test reads.
type specReport []struct {
	SpecReports []struct {
		ContainerHierarchyTexts []string
		LeafNodeText            string
		State                   string
		RunTime                 time.Duration
		Failure                 struct{ Message string }
	}
}

// TestNetworkPolicyConformsToUpstream runs Kubernetes' NetworkPolicy specs while capturing packets on every link
// between the nodes. No captured packet may have a pod IP in its outer header.
func TestNetworkPolicyConformsToUpstream(t *testing.T) {
	for _, program := range []string{"netpol.test", "ginkgo"} {
		if _, err := shared.Builder.Program(t.Context(), program); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	report := filepath.Join(t.TempDir(), "report.json")
	capture, err := shared.Capture()
	if err != nil {
		t.Fatal(err)
	}
	runErr := runUpstreamSpecs(ctx, report)
	seen, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("the underlay during the specs:\n%s", seen)
	if runErr != nil {
		t.Errorf("ginkgo: %v", runErr)
	}
	if seen.Leaks != 0 || seen.MissedLeaks != 0 {
		t.Errorf("%d packets with a pod address on the underlay, %d not seen", seen.Leaks, seen.MissedLeaks)
	}
	if n := seen.Classes[cluster.WireGuardClass]; n == 0 {
		t.Error("no WireGuard packet on the underlay: the capture did not see the cluster")
	}
	checkSpecReport(t, report)
	shared.For(t).AwaitTerminatingNamespaces()
}

// runUpstreamSpecs builds Kubernetes' NetworkPolicy test binary, and runs it with Ginkgo, which writes a JSON report to
// the path report.
func runUpstreamSpecs(ctx context.Context, report string) error {
	specs, err := shared.Builder.Program(ctx, "netpol.test")
	if err != nil {
		return err
	}
	ginkgo, err := shared.Builder.Program(ctx, "ginkgo")
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, ginkgo, "--procs=3", "--focus="+focus.String(), "--skip="+sctpSpecPattern, "--no-color", "--silence-skips",
		"--timeout=55m", "--output-dir="+filepath.Dir(report), "--json-report="+filepath.Base(report), specs, "--",
		"--provider=skeleton", "--kubeconfig="+shared.Kubeconfig(), "--allowed-not-ready-nodes=0")
	cmd.Dir = filepath.Dir(report)
	// Cancel with SIGINT instead of SIGKILL, so that ginkgo stops its child processes.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.WaitDelay = time.Minute
	// Stream progress and failures as they happen.
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	return cmd.Run()
}

func checkSpecReport(t *testing.T, path string) {
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var suites specReport
	if err := json.Unmarshal(content, &suites); err != nil {
		t.Fatal(err)
	}
	passed := 0
	for _, suite := range suites {
		for _, s := range suite.SpecReports {
			name := strings.Join(append(s.ContainerHierarchyTexts, s.LeafNodeText), " ")
			if !focus.MatchString(name) {
				continue
			}
			switch s.State {
			case "passed":
				passed++
				t.Logf("passed in %s: %s", s.RunTime.Round(time.Second), name)
			case "skipped":
				if err := checkSkipIsExpected(name); err != nil {
					t.Error(err)
				}
				t.Logf("skipped, needs SCTP sockets: %s", name)
			default:
				t.Errorf("%s: %s: %s", s.State, name, s.Failure.Message)
			}
		}
	}
	if want := fixture.ShortOrFull(len(sampleSpecs()), allSpecs); passed != want {
		t.Errorf("%d specs passed, want %d", passed, want)
	}
	t.Logf("%d of the %d specs passed; KITH_SCALE=full runs them all", passed, allSpecs)
}

func checkSkipIsExpected(name string) error {
	if !strings.Contains(name, sctpSpecPattern) {
		return errors.New("skipped without a reason: " + name)
	}
	return nil
}
