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

// The files with which Kith installs its unit.
const (
	unitFile = "/etc/systemd/system/kith-boot-rules.service"
	unitLink = "/etc/systemd/system/sysinit.target.wants/kith-boot-rules.service"
)

// testCluster has boot protection by default, node encryption, and a firewall that allows port 80.
type testCluster struct{ *fixture.Cluster }

func withBootProtection(base *fixture.Cluster) testCluster {
	c, t := testCluster{base}, base.T
	c.Poller = fixture.Poller{Timeout: 20 * time.Minute, Interval: 3 * time.Second}
	c.CLI.RequestTimeout = time.Minute
	c.Must(c.BuildKith(t.Context()))
	for _, worker := range c.Members[1:] {
		c.MustKubectl("cordon", worker.Name) // keeps CoreDNS off the emulated CPU
	}
	c.Must(c.InstallKith(t.Context(), "encryptNodes: true"))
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

// awaitCoverage waits until the last node reports the coverage, and the cluster is healthy without a boot problem.
func (c testCluster) awaitCoverage(want string) {
	c.T.Helper()
	c.Await("the boot is "+want, func() error {
		var s struct {
			Problems []fixture.Problem
			Nodes    []struct{ Report struct{ Boot string } }
		}
		out, err := c.CheckKith("status -o json", 0)
		if err := errors.Join(err, json.Unmarshal([]byte(out), &s)); err != nil {
			return err
		}
		isAboutBoot := func(p fixture.Problem) bool { return strings.HasPrefix(p.Code, "Boot") }
		if slices.ContainsFunc(s.Problems, isAboutBoot) || s.Nodes[len(s.Nodes)-1].Report.Boot != want {
			return fmt.Errorf("got %+v", s)
		}
		return nil
	})
	out, err := c.CheckKith("status", 0)
	c.T.Logf("kith status (%v):\n%s", err, out)
}
