//go:build e2e

package sites

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// waitTimeout limits the wait for an expected result. It allows for a busy machine.
const waitTimeout = 5 * time.Minute

type testCluster struct {
	*cluster.Cluster
	t        *testing.T
	repoRoot string
	image    string
	members  []*testNode
}

// startTestCluster starts a cluster without Kith, whose nodes use strict reverse path filtering.
func startTestCluster(t *testing.T, spec cluster.Spec) *testCluster {
	l := &testCluster{t: t}
	builder, err := artifacts.New(t.Output())
	l.must(err)
	l.repoRoot = filepath.Dir(builder.Module)
	set, err := builder.Cluster(t.Context(), artifacts.Tests)
	l.must(err)
	l.image, err = builder.Kith(t.Context())
	l.must(err)
	spec.CNI, spec.Owner = cluster.Kith, cluster.Self()
	l.Cluster, err = cluster.Up(t.Context(), filepath.Join(builder.Cache, "run"), spec, set, t.Output())
	if l.Cluster != nil {
		t.Cleanup(l.stop)
	}
	l.must(err)
	for _, n := range l.Members {
		l.enableStrictRPFilter(n.Name)
	}
	return l
}

func (l *testCluster) manifestPath() string { return filepath.Join(l.repoRoot, "deploy", "kith.yaml") }

func (l *testCluster) enableStrictRPFilter(node string) {
	l.must(nsenter.Path(nodeNetns(node), func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0), os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("1"), 0))
	}))
}

func (l *testCluster) stop() {
	if l.t.Failed() {
		dir := filepath.Join(l.repoRoot, "build", "logs", l.Name+"-nodes")
		l.t.Logf("the nodes' logs are in %s (%v)", dir, l.SaveLogs(context.Background(), dir))
	}
	l.must(l.Down())
}

func (l *testCluster) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *testCluster) kubectl(args ...string) string {
	l.t.Helper()
	out, err := l.Kubectl(l.t.Context(), args...)
	l.must(err)
	return out
}

func (l *testCluster) runOnNode(node string, args ...string) string {
	l.t.Helper()
	out, err := l.ExecRun(node, args...)
	l.must(err)
	return out
}

// runKith runs the CLI and returns its standard output.
func (l *testCluster) runKith(args ...string) (string, error) {
	cmd := exec.CommandContext(l.t.Context(), filepath.Join(l.repoRoot, "build", "image", "kith"), append(args, "--kubeconfig", l.Kubeconfig())...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("kith %s: %w\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), err
}

// awaitOutput runs the CLI until it prints all texts. It ignores the exit code, because tests also wait for errors.
func (l *testCluster) awaitOutput(args string, texts ...string) {
	l.t.Helper()
	l.await("kith "+args+" prints "+strings.Join(texts, ", "), func() error {
		out, err := l.runKith(strings.Fields(args)...)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return errors.Join(fmt.Errorf("no %q in:\n%s", text, out), err)
			}
		}
		return nil
	})
}

func (l *testCluster) await(what string, check func() error) {
	l.t.Helper()
	began, logged := time.Now(), time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(logged) > 45*time.Second {
			logged = time.Now()
			l.t.Logf("still waiting until %s: %v", what, err)
		}
		if time.Since(began) > waitTimeout {
			l.t.Fatalf("waited until %s: %v", what, err)
		}
		time.Sleep(time.Second)
	}
	l.t.Logf("%s after %s", what, time.Since(began).Round(time.Second))
}

type status struct {
	Problems []json.RawMessage
	Nodes    []struct {
		Node   string
		Report struct {
			Keys  struct{ Generation, Settled int }
			Peers []peer
		}
	}
}

type peer struct {
	Node, Via, PresharedKey string
	NodeTrafficEncrypted    bool
}

// awaitPeers waits until kith status reports no problem, and every node has every other node as a peer that passes
// check.
func (l *testCluster) awaitPeers(what string, check func(from string, to peer) bool) (s status) {
	l.t.Helper()
	l.await(what, func() error {
		out, err := l.runKith("status", "-o", "json")
		s = status{}
		if err := json.Unmarshal([]byte(out), &s); err != nil || len(s.Problems) > 0 {
			return fmt.Errorf("problems: %s (%v)", s.Problems, err)
		}
		for _, n := range s.Nodes {
			if len(n.Report.Peers) != len(l.Members)-1 {
				return fmt.Errorf("%s has the peers %+v", n.Node, n.Report.Peers)
			}
			for _, p := range n.Report.Peers {
				if !check(n.Node, p) {
					return fmt.Errorf("%s has the peer %+v", n.Node, p)
				}
			}
		}
		return err
	})
	return s
}

func isFullyEncrypted(_ string, to peer) bool {
	return to.NodeTrafficEncrypted && to.PresharedKey == "agreed"
}

// reconfigureAgents replaces the agents' configuration and restarts them one at a time.
func (l *testCluster) reconfigureAgents(config string) {
	l.t.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": config}})
	l.must(err)
	l.kubectl("-n", "kith-system", "patch", "configmap/kith", "-p", string(patch))
	l.kubectl("-n", "kith-system", "rollout", "restart", "daemonset/kith")
	l.kubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
}

// rotateKeys rotates the keys of one lane, and waits until all nodes use the new keys.
func (l *testCluster) rotateKeys() {
	l.t.Helper()
	before := l.awaitPeers("the mesh is ready for a rotation", isFullyEncrypted).Nodes[0].Report.Keys.Generation
	_, err := l.runKith("mesh", "rotate")
	l.must(err)
	l.await("all nodes send with new keys", func() error {
		for _, n := range l.awaitPeers("the mesh is healthy", isFullyEncrypted).Nodes {
			if keys := n.Report.Keys; keys.Settled <= before {
				return fmt.Errorf("%s has the keys %+v, want a generation after %d", n.Node, keys, before)
			}
		}
		return nil
	})
}
