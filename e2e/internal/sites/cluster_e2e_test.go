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

func (c *testCluster) manifestPath() string { return filepath.Join(c.RepoRoot, "deploy", "kith.yaml") }

func (c *testCluster) enableStrictRPFilter(node string) {
	c.Must(nsenter.Path(nodeNetns(node), func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0), os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("1"), 0))
	}))
}

// runKith runs the CLI and returns its standard output.
func (c *testCluster) runKith(args ...string) (string, error) {
	cmd := exec.CommandContext(c.T.Context(), filepath.Join(c.RepoRoot, "build", "image", "kith"), append(args, "--kubeconfig", c.Kubeconfig())...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("kith %s: %w\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), err
}

// awaitOutput runs the CLI repeatedly until its output contains all texts. It ignores the exit code, because some
// callers wait for the CLI to report a problem.
func (c *testCluster) awaitOutput(args string, texts ...string) {
	c.T.Helper()
	c.await("kith "+args+" prints "+strings.Join(texts, ", "), func() error {
		out, err := c.runKith(strings.Fields(args)...)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return errors.Join(fmt.Errorf("no %q in:\n%s", text, out), err)
			}
		}
		return nil
	})
}

func (c *testCluster) await(what string, check func() error) {
	c.T.Helper()
	fixture.Poller{Timeout: waitTimeout, Interval: time.Second}.Await(c.T, what, check)
}

// awaitPeers waits until kith status reports no problem, and every node has every other node as a peer that passes
// check.
func (c *testCluster) awaitPeers(what string, check func(from string, to fixture.Peer) bool) (s fixture.ClusterStatus) {
	c.T.Helper()
	c.await(what, func() error {
		out, err := c.runKith("status", "-o", "json")
		s = fixture.ClusterStatus{}
		if err := json.Unmarshal([]byte(out), &s); err != nil || len(s.Problems) > 0 {
			return fmt.Errorf("problems: %+v (%v)", s.Problems, err)
		}
		for _, n := range s.Nodes {
			if len(n.Report.Peers) != len(c.Members)-1 {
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
func (c *testCluster) reconfigureAgents(config string) {
	c.T.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": config}})
	c.Must(err)
	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", string(patch))
	c.MustKubectl("-n", "kith-system", "rollout", "restart", "daemonset/kith")
	c.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
}

// rotateKeys runs one WireGuard key rotation, and waits until all nodes use the new keys.
func (c *testCluster) rotateKeys() {
	c.T.Helper()
	before := c.awaitPeers("the mesh is ready for a rotation", isFullyEncrypted).Nodes[0].Report.Keys.Generation
	_, err := c.runKith("mesh", "rotate")
	c.Must(err)
	c.await("all nodes send with new keys", func() error {
		for _, n := range c.awaitPeers("the mesh is healthy", isFullyEncrypted).Nodes {
			if keys := n.Report.Keys; keys.Settled <= before {
				return fmt.Errorf("%s has the keys %+v, want a generation after %d", n.Node, keys, before)
			}
		}
		return nil
	})
}
