//go:build e2e

package sites

import (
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
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// waitTimeout limits the wait for an expected result. It allows for a busy machine.
const waitTimeout = 5 * time.Minute

type testCluster struct {
	*fixture.Cluster
	image   string
	members []*testNode
}

// startTestCluster starts a cluster without Kith, whose nodes use strict reverse path filtering.
func startTestCluster(t *testing.T, spec cluster.Spec) *testCluster {
	builder, err := artifacts.New(t.Output())
	fixture.Must(t, err)
	set, err := builder.Cluster(t.Context(), artifacts.Tests)
	fixture.Must(t, err)
	image, err := builder.Kith(t.Context())
	fixture.Must(t, err)
	l := &testCluster{Cluster: fixture.StartCluster(t, builder, set, spec), image: image}
	for _, n := range l.Members {
		l.enableStrictRPFilter(n.Name)
	}
	return l
}

func (l *testCluster) manifestPath() string { return filepath.Join(l.RepoRoot, "deploy", "kith.yaml") }

func (l *testCluster) enableStrictRPFilter(node string) {
	l.Must(nsenter.Path(nodeNetns(node), func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0), os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("1"), 0))
	}))
}

// runKith runs the CLI and returns its standard output.
func (l *testCluster) runKith(args ...string) (string, error) {
	cmd := exec.CommandContext(l.T.Context(), filepath.Join(l.RepoRoot, "build", "image", "kith"), append(args, "--kubeconfig", l.Kubeconfig())...)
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
	l.T.Helper()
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
	l.T.Helper()
	fixture.Poller{Timeout: waitTimeout, Interval: time.Second}.Await(l.T, what, check)
}

// awaitPeers waits until kith status reports no problem, and every node has every other node as a peer that passes
// check.
func (l *testCluster) awaitPeers(what string, check func(from string, to fixture.Peer) bool) (s fixture.ClusterStatus) {
	l.T.Helper()
	l.await(what, func() error {
		out, err := l.runKith("status", "-o", "json")
		s = fixture.ClusterStatus{}
		if err := json.Unmarshal([]byte(out), &s); err != nil || len(s.Problems) > 0 {
			return fmt.Errorf("problems: %+v (%v)", s.Problems, err)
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

func isFullyEncrypted(_ string, to fixture.Peer) bool {
	return to.NodeTrafficEncrypted && to.PresharedKey == "agreed"
}

// reconfigureAgents replaces the agents' configuration and restarts them one at a time.
func (l *testCluster) reconfigureAgents(config string) {
	l.T.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": config}})
	l.Must(err)
	l.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", string(patch))
	l.MustKubectl("-n", "kith-system", "rollout", "restart", "daemonset/kith")
	l.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
}

// rotateKeys rotates the keys of one lane, and waits until all nodes use the new keys.
func (l *testCluster) rotateKeys() {
	l.T.Helper()
	before := l.awaitPeers("the mesh is ready for a rotation", isFullyEncrypted).Nodes[0].Report.Keys.Generation
	_, err := l.runKith("mesh", "rotate")
	l.Must(err)
	l.await("all nodes send with new keys", func() error {
		for _, n := range l.awaitPeers("the mesh is healthy", isFullyEncrypted).Nodes {
			if keys := n.Report.Keys; keys.Settled <= before {
				return fmt.Errorf("%s has the keys %+v, want a generation after %d", n.Node, keys, before)
			}
		}
		return nil
	})
}
