//go:build e2e

package signetwork

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// nodeCount is what the spec about HealthCheckNodePort needs.
	nodeCount = 3
	// parallelSpecs exceeds the number of cores, because a spec mostly waits for pods and for kube-proxy.
	parallelSpecs = "4"
)

var specPattern = fixture.Flag(flag.String, "specs", "KITH_SPECS", "", "regular expression that limits the specs")

func TestNetworkSpecsPassWithoutNodeEncryption(t *testing.T) { runSuite(t, unencrypted, "signet") }

func TestNetworkSpecsPassWithNodeEncryption(t *testing.T) { runSuite(t, encrypted, "sigcrypt") }

func runSuite(t *testing.T, m mode, clusterName string) {
	builder, err := artifacts.New(t.Output())
	fixture.Must(t, err)
	binary, err := builder.Program(t.Context(), "network.test")
	fixture.Must(t, err)
	ginkgo, err := builder.Program(t.Context(), "ginkgo")
	fixture.Must(t, err)
	manual, err := os.ReadFile(filepath.Join(builder.Module, "..", "docs", "reference", "upstream-tests.md"))
	fixture.Must(t, err)
	planned, excluded, err := planSpecs(string(manual), m, listSpecs(t, binary))
	fixture.Must(t, err)
	if pattern := *specPattern; pattern != "" {
		wanted, err := regexp.Compile(pattern)
		fixture.Must(t, err)
		if planned = slices.DeleteFunc(planned, func(spec string) bool { return !wanted.MatchString(spec) }); len(planned) == 0 {
			t.Fatalf("-specs=%s matches no spec", pattern)
		}
		t.Logf("-specs limits this run to %d specs", len(planned))
	}

	c := startIsolated(t, m, clusterName)
	failures := checkResults(planned, runSpecs(c, ginkgo, binary, planned))
	for _, err := range failures {
		t.Error(err)
	}
	t.Logf("encryptNodes: %s: %d specs passed, %d did not, and %d are excluded", m, len(planned)-len(failures), len(failures), len(excluded))
}

// listSpecs returns the names of all specs in the test binary, without running any.
func listSpecs(t *testing.T, binary string) (names []string) {
	report := filepath.Join(t.TempDir(), "report.json")
	cmd := exec.CommandContext(t.Context(), binary, "--ginkgo.dry-run", "--ginkgo.json-report="+report, "--provider=skeleton")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("list the specs: %v\n%s", err, out)
	}
	for _, r := range readReport(t, report) {
		names = append(names, r.name())
	}
	return names
}

func readReport(t *testing.T, path string) (all []specResult) {
	content, err := os.ReadFile(path)
	fixture.Must(t, err)
	var suites []struct{ SpecReports []specResult }
	fixture.Must(t, json.Unmarshal(content, &suites))
	for _, suite := range suites {
		all = append(all, suite.SpecReports...)
	}
	return all
}

// startIsolated starts an isolated cluster with Kith and the specs' images, and waits until node encryption is in the
// given mode.
func startIsolated(t *testing.T, m mode, name string) *fixture.Cluster {
	c := fixture.Start(t, cluster.Spec{Name: name, Nodes: nodeCount, Stack: cluster.IPv4, Proxy: cluster.Proxy(os.Getenv("KITH_E2E_PROXY"))})
	isolate(c)
	c.Must(c.InstallKith(t.Context(), fmt.Sprint("encryptNodes: ", m == encrypted)))
	c.LoadImage("network-specs")
	c.Await("the nodes' routes match encryptNodes", func() error { return checkNodeRoutes(c, m) })
	return c
}

// isolate leaves the cluster without a route out of its network namespaces. Nodes need a default route to reach
// ClusterIPs, so theirs leads to the cluster's external host, which has none.
func isolate(c *fixture.Cluster) {
	_, err := c.OutsideRun(c.T.Context(), "ip", "route", "delete", "default")
	c.Must(err)
	for _, n := range c.Members {
		c.MustExec(n.Name, "ip", "route", "replace", "default", "via", c.OutsideAddresses()[0].String())
	}
}

// checkNodeRoutes returns an error unless all node traffic is routed into the tunnel, or none is, as the mode requires.
func checkNodeRoutes(c *fixture.Cluster, m mode) (err error) {
	for _, from := range c.Members {
		for _, to := range c.Members {
			if from.Name == to.Name {
				continue
			}
			route := c.MustExec(from.Name, "ip", "route", "get", to.Addresses[0].String(), "ipproto", "tcp", "dport", "80")
			if strings.Contains(route, " dev kith") != (m == encrypted) {
				err = errors.Join(err, fmt.Errorf("%s has the route %s", from.Name, route))
			}
		}
	}
	return err
}

// runSpecs runs exactly the named specs. Ginkgo runs on the cluster's external host, so it has no route out either.
func runSpecs(c *fixture.Cluster, ginkgo, binary string, specs []string) []specResult {
	dir := c.T.TempDir()
	args := []string{ginkgo, "--procs=" + parallelSpecs, "--no-color", "--silence-skips", "--timeout=65m", "--output-dir=" + dir, "--json-report=report.json"}
	for _, spec := range specs {
		args = append(args, "--focus="+regexp.QuoteMeta(spec)+"$")
	}
	args = append(args, binary, "--", "--provider=skeleton", "--kubeconfig="+c.Kubeconfig(), "--kubectl-path="+c.Set.Bin("kubectl"),
		fmt.Sprint("--num-nodes=", nodeCount), "--allowed-not-ready-nodes=0")
	ctx, cancel := context.WithTimeout(c.T.Context(), 70*time.Minute)
	defer cancel()
	cmd := c.OutsideCommand(ctx, args...)
	cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "PATH=" + os.Getenv("PATH")}
	// Cancel with SIGINT instead of SIGKILL, so that ginkgo stops its child processes.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.WaitDelay = time.Minute
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil {
		c.T.Errorf("ginkgo: %v", err)
	}
	return readReport(c.T, filepath.Join(dir, "report.json"))
}
