//go:build e2e

package boot

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const firewall = `
apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: web}
spec: {nodeSelector: {}, ingress: [{ports: [{port: 80}]}]}
`

// testCluster has boot protection, node encryption, and a firewall that allows port 80.
type testCluster struct{ *fixture.Cluster }

func withBootProtection(base *fixture.Cluster) testCluster {
	c, t := testCluster{base}, base.T
	c.Poller = fixture.Poller{Timeout: 20 * time.Minute, Interval: 3 * time.Second}
	c.CLI.RequestTimeout = time.Minute
	c.Must(c.BuildKith(t.Context()))
	for _, worker := range c.Members[1:] {
		c.MustKubectl("cordon", worker.Name) // keeps CoreDNS off the emulated CPU
	}
	c.Must(c.InstallKith(t.Context(), "encryptNodes: true", "bootProtection: true"))
	c.Must(c.Apply(t.Context(), firewall))
	return c
}

func (c testCluster) savedRules(node string) (string, error) {
	data, err := os.ReadFile(filepath.Join(c.NodeDir(node), "var", "kith-install", "boot.nft"))
	return string(data), err
}

func (c testCluster) awaitSavedRules(node, want string) {
	c.T.Helper()
	c.Await(node+" has saved "+want, func() error {
		if got, err := c.savedRules(node); !strings.Contains(got, want) {
			return fmt.Errorf("got %q (%v)", got, err)
		}
		return nil
	})
}

// awaitCoverage waits until the last node reports the coverage, and the only error is that some nodes lack the unit.
func (c testCluster) awaitCoverage(want string, withoutUnit ...string) {
	c.T.Helper()
	c.Await("the boot is "+want, func() error {
		var s struct {
			Problems []fixture.Problem
			Nodes    []struct{ Report struct{ Boot string } }
		}
		out, err := c.CheckKith("status -o json", 1) // always 1, because the first node has no boot unit
		if err := errors.Join(err, json.Unmarshal([]byte(out), &s)); err != nil {
			return err
		}
		errs := slices.DeleteFunc(slices.Clone(s.Problems), func(p fixture.Problem) bool { return p.Severity != "error" })
		if len(errs) != 1 || errs[0].Code != "BootUnitInactive" || !slices.Equal(errs[0].Nodes, withoutUnit) || s.Nodes[len(s.Nodes)-1].Report.Boot != want {
			return fmt.Errorf("got %+v", s)
		}
		return nil
	})
	out, err := c.CheckKith("status", 1)
	c.T.Logf("kith status (%v):\n%s", err, out)
}
