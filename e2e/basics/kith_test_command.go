package basics

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// KithTestReport is the result that `kith test -o json` prints.
type KithTestReport struct {
	Nodes   []string
	Results []struct {
		Check, Title, Outcome string
		Summary               string `json:"says"`
		Explanation           string `json:"because"`
		Failures              []struct {
			From, To string
			Observed string `json:"seen"`
		}
	}
}

// RequestTimeout is a flag that raises the CLI's default request timeout of 10 s, which a pod exec can exceed when
// several clusters share two CPUs.
const RequestTimeout = "--request-timeout=60s"

// RunKithTest runs `kith test`, and returns its exit code and results.
func RunKithTest(ctx context.Context, program, kubeconfig string, args ...string) (code int, report KithTestReport, err error) {
	cmd := exec.CommandContext(ctx, program, slices.Concat([]string{"test", "-o", "json", RequestTimeout}, args)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig)
	// Cancel with SIGTERM, so that kith test deletes its pods.
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(unix.SIGTERM) }, time.Minute
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if decodeErr := json.Unmarshal(out, &report); decodeErr != nil {
		return 0, report, fmt.Errorf("kith test %v: %w, %w: %s", args, err, decodeErr, stderr.String())
	}
	return cmd.ProcessState.ExitCode(), report, nil
}

// checkKithTest checks that `kith test` passes, and that it skips no check except that of an IP family that the cluster
// lacks.
func (s *suite) checkKithTest(ctx context.Context, t *testing.T) { s.requireKithTestPasses(ctx, t, 15) }

func (s *suite) checkKithTestServices(ctx context.Context, t *testing.T) {
	s.requireKithTestPasses(ctx, t, 7, "--only=clusterip,hairpin,nodeport,hostport,dns")
}

func (s *suite) requireKithTestPasses(ctx context.Context, t *testing.T, minResults int, args ...string) {
	code, report, err := RunKithTest(ctx, s.kithPath, s.Kubeconfig(), append(args, "--patience=60s")...)
	if code != 0 || err != nil || len(report.Nodes) != len(s.nodeIPs) || len(report.Results) < minResults {
		t.Errorf("got exit code %d (%v), want 0 and results for all nodes: %+v", code, err, report)
	}
	absent := "pod → pod over IPv6"
	if s.singlePod.addresses[0].Is6() {
		absent = "pod → pod over IPv4"
	}
	for _, r := range report.Results {
		if r.Outcome == "failed" || r.Outcome == "not run" && (len(s.clusterIPs["web"]) > 1 || r.Title != absent) {
			t.Errorf("%+v", r)
		}
	}
	if _, err := s.Kubectl(ctx, "wait", "--for=delete", "namespace", "-l", "kith.network/test", "--timeout=600s"); err != nil {
		t.Errorf("kith test left a namespace behind: %v", err)
	}
}
