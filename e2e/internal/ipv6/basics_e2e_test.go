//go:build e2e

package ipv6

import (
	"os"
	"testing"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// shared is the cluster of this package. TestMain sets it before the first test.
var shared fixture.Cluster

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "ipv6", Nodes: 2, Stack: cluster.IPv6}}.Run(m, &shared))
}

func TestBasicPodNetworkingWorks(t *testing.T) { basics.Run(t, &shared, shared.CLI.Path) }
