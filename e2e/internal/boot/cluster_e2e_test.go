//go:build e2e

package boot

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const firewall = `
apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: web}
spec: {nodeSelector: {}, ingress: [{ports: [{port: 80}]}]}
`

// testCluster has boot protection, node encryption, and a firewall that allows port 80.
type testCluster struct {
	*fixture.Cluster
	builder *artifacts.Builder
}

func startTestCluster(t *testing.T, spec cluster.Spec) testCluster {
	builder, err := artifacts.New(t.Output())
	fixture.Must(t, err)
	set, err := builder.Cluster(t.Context(), artifacts.Tests)
	fixture.Must(t, err)
	kith, err := builder.Kith(t.Context())
	fixture.Must(t, err)
	c := testCluster{fixture.StartCluster(t, builder, set, spec), builder}
	c.Must(c.FenceHost())
	for _, worker := range c.Members[1:] {
		c.MustKubectl("cordon", worker.Name) // keeps CoreDNS off the emulated CPU
	}
	c.Must(c.InstallWithConfig(t.Context(), kith, c.deployFile("kith.yaml"), "encryptNodes: true", "bootProtection: true"))
	c.Must(c.Apply(t.Context(), firewall))
	return c
}

func (c testCluster) deployFile(name string) string { return filepath.Join(c.RepoRoot, "deploy", name) }

func (c testCluster) await(what string, check func() error) {
	c.T.Helper()
	fixture.Poller{Timeout: 20 * time.Minute, Interval: 3 * time.Second}.Await(c.T, what, check)
}

func (c testCluster) savedRules(node string) (string, error) {
	data, err := os.ReadFile(filepath.Join(c.NodeDir(node), "var", "kith-install", "boot.nft"))
	return string(data), err
}

func (c testCluster) awaitSavedRules(node, want string) {
	c.T.Helper()
	c.await(node+" has saved "+want, func() error {
		if got, err := c.savedRules(node); !strings.Contains(got, want) {
			return fmt.Errorf("got %q (%v)", got, err)
		}
		return nil
	})
}

// status returns the output of kith status. Its exit code is always 1, because the first node has no boot unit.
func (c testCluster) status(args ...string) ([]byte, error) {
	args = append([]string{"status", basics.RequestTimeout, "--kubeconfig", c.Kubeconfig()}, args...)
	cmd := exec.CommandContext(c.T.Context(), filepath.Join(c.RepoRoot, "build", "image", "kith"), args...)
	out, err := cmd.Output()
	if cmd.ProcessState.ExitCode() != 1 {
		return out, fmt.Errorf("kith status: got %v, want exit code 1", err)
	}
	return out, nil
}

// awaitCoverage waits until the last node reports the coverage, and the only error is that some nodes lack the unit.
func (c testCluster) awaitCoverage(want string, withoutUnit ...string) {
	c.T.Helper()
	c.await("the boot is "+want, func() error {
		var s struct {
			Problems []fixture.Problem
			Nodes    []struct{ Report struct{ Boot string } }
		}
		out, err := c.status("-o", "json")
		if err := errors.Join(err, json.Unmarshal(out, &s)); err != nil {
			return err
		}
		errs := slices.DeleteFunc(slices.Clone(s.Problems), func(p fixture.Problem) bool { return p.Severity != "error" })
		if len(errs) != 1 || errs[0].Code != "BootUnitInactive" || !slices.Equal(errs[0].Nodes, withoutUnit) || s.Nodes[len(s.Nodes)-1].Report.Boot != want {
			return fmt.Errorf("got %+v", s)
		}
		return nil
	})
	out, err := c.status()
	c.T.Logf("kith status (%v):\n%s", err, out)
}
