//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
)

const (
	wantPassedSpecs = 47
	// sctpSpecPattern matches the names of the specs that need SCTP sockets, which some kernels lack. Those specs are
	// skipped. Specs that only create SCTP policies still run.
	sctpSpecPattern = "SCTPConnectivity"
)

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
		if _, err := sharedCluster.builder.Program(t.Context(), program); err != nil {
			t.Fatal(err)
		}
	}
	runBesideConformance(t, saturatesMachine)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	report := filepath.Join(t.TempDir(), "report.json")
	capture, err := sharedCluster.Capture()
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
	if seen.Leaks != 0 || seen.MissedAt != 0 {
		t.Errorf("%d packets with a pod address on the underlay, %d not seen", seen.Leaks, seen.MissedAt)
	}
	if n := seen.Classes[cluster.WireGuardClass]; n == 0 {
		t.Error("no WireGuard packet on the underlay: the capture did not see the cluster")
	}
	checkSpecReport(t, report)
	awaitTerminatingNamespaces(ctx, t)
}

// TestCaptureDetectsCleartextPodTraffic is the positive control for the underlay captures of other tests. The external
// host is not part of the WireGuard mesh, so its packets to pod IPs cross the underlay unencrypted.
func TestCaptureDetectsCleartextPodTraffic(t *testing.T) {
	capture, err := sharedCluster.Capture()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range sharedCluster.PodCIDRs() {
		// Ignore ping's error, because no reply is expected.
		sharedCluster.OutsideRun(t.Context(), "ping", "-c", "1", "-W", "1", p.Addr().Next().String())
	}
	seen, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	if seen.Leaks == 0 {
		t.Errorf("the capture missed unencrypted packets to pod IPs:\n%s", seen)
	}
}

// runUpstreamSpecs builds Kubernetes' NetworkPolicy test binary, and runs it with Ginkgo, which writes a JSON report to
// the path report.
func runUpstreamSpecs(ctx context.Context, report string) error {
	specs, err := sharedCluster.builder.Program(ctx, "netpol.test")
	if err != nil {
		return err
	}
	ginkgo, err := sharedCluster.builder.Program(ctx, "ginkgo")
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, ginkgo, "--procs=3", "--focus=Netpol", "--skip="+sctpSpecPattern, "--no-color", "--silence-skips",
		"--timeout=55m", "--output-dir="+filepath.Dir(report), "--json-report="+filepath.Base(report), specs, "--",
		"--provider=skeleton", "--kubeconfig="+sharedCluster.Kubeconfig(), "--allowed-not-ready-nodes=0")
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
			if !strings.Contains(name, "Netpol") {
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
	if passed != wantPassedSpecs {
		t.Errorf("%d specs passed, want %d", passed, wantPassedSpecs)
	}
}

func checkSkipIsExpected(name string) error {
	if !strings.Contains(name, sctpSpecPattern) {
		return errors.New("skipped without a reason: " + name)
	}
	return nil
}
