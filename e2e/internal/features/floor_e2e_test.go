//go:build e2e

package features

import (
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/floor"
)

// checkFloor isolates the whole cluster by namespace, without a trial, and then creates a namespace. The stage addons
// follows the guide itself, and has more checks.
func checkFloor(c *fixture.Cluster) {
	fixture.SkipUnlessFull(c.T, "repeats checks of the stage addons")
	// The earlier subtests have left denials, and a busy node may lose records.
	flags := floor.NodeCIDRFlags(c) + " --source agents --allow-gaps --since-time " + time.Now().UTC().Format(time.RFC3339)
	f := floor.Start(c)
	defer f.Delete(c)
	policies := fixture.WriteTempFile(c.T, c.MustKith("policy suggest -A --by namespace --ingress "+flags, 0, floor.DashboardNote))
	undo := func() { c.MustKubectl("delete", "--ignore-not-found", "-f", policies) }
	defer undo()
	c.MustKubectl("create", "-f", policies)
	c.AwaitKith("status --wait", 0)

	f.CreateNamespace(c)
	f.CheckClients(c)
	f.CheckHostNetworkDNS(c)
	f.CheckRepair(c, flags)
	undo()
	f.CheckUndone(c)
}
