// Package instructions runs the agent's cross-node benchmarks in a guest whose clock counts instructions.
//
// Input: [Options]. Output: the benchmarks' results, and build/instructions with the rules and logs.
//
// The guest has no API server, so flannel's packages and kube-router first write their rules on the host, and the guest
// loads those rules unchanged. Both run in a child process with new PID, mount and network namespaces.
//
// On the host, kube-router watches a real API server. Each workload has a pod on both nodes, and a policy that allows
// one TCP and UDP port in both directions. Before it measures, the benchmark checks that Kith and kube-router deny
// another port. kube-router lists a node's pods in a random order, so the benchmark measures the pod in the middle.
//
// Out of scope: the cost of the agents apart from Kith's flow recorder, which package peers measures.
package instructions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/scale"
)

const (
	benchmarkPackage = "agent"
	// xtablesDir has the extensions that iptables loads at run time.
	xtablesDir = "/usr/lib/x86_64-linux-gnu/xtables"
	pluginDir  = "/opt/cni/bin"
)

// Options selects what to measure.
type Options struct {
	Kernel     string // version of Linux
	Benchmarks string // pattern for -test.bench
	Runs       int
}

// Run runs the benchmarks, and writes their output to out, followed by a table of medians and ranges.
func Run(ctx context.Context, o Options, out io.Writer) error {
	b, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	kernel, err := guest.FetchWithModules(ctx, b, o.Kernel, []string{
		"ip_set_hash_ip", "ip_set_hash_net", "ipt_REJECT", "xt_MASQUERADE", "xt_NFLOG", "xt_addrtype", "xt_comment",
		"xt_conntrack", "xt_limit", "xt_mark", "xt_multiport", "xt_physdev", "xt_set", "xt_tcpudp", "ip_tables", "br_netfilter",
	})
	if err != nil {
		return err
	}
	root := filepath.Dir(b.Module)
	dir := filepath.Join(root, "build", "instructions")
	scenarios := filepath.Join(dir, "scenarios.json")
	if err := writeScenarios(ctx, b, scenarios); err != nil {
		return fmt.Errorf("generate the rules of flannel and kube-router (logs are in %s): %w", dir, err)
	}
	j := guest.Job{
		Program: filepath.Join(dir, "agent.test"), CountInstructions: true, Timeout: 4 * time.Hour,
		// Each count builds new nodes. Their costs differ more than those of the rounds on the same nodes.
		Args: []string{"-test.run=^$", "-test.bench=" + o.Benchmarks, "-test.benchtime=3x", fmt.Sprint("-test.count=", o.Runs)},
		Env:  []string{"KITH_BENCH_SCENARIOS=scenarios.json", "KITH_BENCH_PLUGINS=" + pluginDir},
		Files: map[string]string{
			"scenarios.json": scenarios, "testdata": filepath.Join(root, benchmarkPackage, "testdata"),
			"/etc/protocols": "/etc/protocols", xtablesDir: xtablesDir,
		},
	}
	for _, plugin := range []string{"bridge", "host-local"} {
		if j.Files[pluginDir+"/"+plugin], err = b.Program(ctx, plugin); err != nil {
			return err
		}
	}
	b.Logf("building the benchmarks")
	build := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-tags=kernel", "-ldflags=-s -w", "-o", j.Program, "./"+benchmarkPackage)
	build.Dir, build.Stderr = root, os.Stderr
	if err := errors.Join(build.Run(), j.AddTool(ctx, "nft"), j.AddTool(ctx, "ipset"), j.AddTool(ctx, "iptables-nft-restore")); err != nil {
		return fmt.Errorf("prepare the guest's programs: %w", err)
	}
	fmt.Fprintf(out, "rules: %s, kube-router %s\n", artifacts.FlannelModule, artifacts.KubeRouterVersion)
	var results strings.Builder
	code, err := guest.Run(ctx, kernel, j, io.MultiWriter(out, &results))
	if err != nil {
		return err
	}
	if code != 0 {
		return fmt.Errorf("the benchmarks exited with code %d", code)
	}
	return writeRanges(out, results.String())
}

// writeScenarios runs ChildMain in a child process, and writes its result to path.
func writeScenarios(ctx context.Context, b *artifacts.Builder, path string) (err error) {
	j := job{Cluster: scale.ClusterOptions{Manifest: filepath.Join(b.Module, "..", "deploy", "kith.yaml")}}
	if j.Cluster.Set, err = b.ClusterSet(ctx, artifacts.Tests); err != nil {
		return err
	}
	if j.KubeRouter, err = b.Program(ctx, "kube-router"); err != nil {
		return err
	}
	if err := b.EnsurePackages(ctx, "ipset", "iptables"); err != nil {
		return err
	}
	b.Logf("running flannel and kube-router")
	var scenarios json.RawMessage
	err = scale.Child{Nodes: nodeCount, Timeout: 15 * time.Minute, Output: filepath.Dir(path)}.Run(ctx, func(dir, logs string) any {
		j.Cluster.Dir, j.Cluster.Logs = dir, logs
		return j
	}, &scenarios)
	if err != nil {
		return err
	}
	return os.WriteFile(path, scenarios, 0o644)
}
