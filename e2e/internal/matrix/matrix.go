// Package matrix holds the scenario that Kith must pass beside each program, and on each version of Kubernetes, that the
// manual lists as tested.
//
// The scenario sends its traffic from pods and from the external host, so a node may run in a QEMU guest.
package matrix

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// Environment is what one program or Kubernetes version adds to the scenario. Every field is optional.
type Environment struct {
	// Config has further lines of the agents' configuration.
	Config string
	// Check runs after the scenario's own checks, both before and after Disturb.
	Check func(*fixture.Cluster)
	// Disturb is the event that Kith must survive. The default is Reboot.
	Disturb func(*fixture.Cluster)
	// Finally runs once, before the uninstall.
	Finally func(*fixture.Cluster)
	// Guest names a node that runs in QEMU. The scenario cannot inspect what the uninstall leaves there.
	Guest string
}

// Spec returns the smallest cluster that the scenario needs to cover both IP families.
func Spec(name string) cluster.Spec { return cluster.Spec{Name: name, Nodes: 2, Stack: cluster.Dual} }

// Run installs Kith with node encryption, egress gateways and a node firewall, and verifies them before and after the
// environment's disturbance. It then uninstalls Kith, which must leave the nodes as they were.
//
// The cluster needs two nodes with Kith's image, as from fixture.StartForInstaller. c.Poller.Timeout limits each step.
func Run(c *fixture.Cluster, environment Environment) {
	c.T.Helper()
	before := withoutNode(c, environment.Guest).Snapshot()
	c.RunKith(0, "install", timeoutFlag(c), requestTimeoutFlag, "--image", c.Image, "--config", fixture.WriteTempFile(c.T, "encryptNodes: true\n"+environment.Config))
	c.Must(fixture.CheckFlowSchema(c.T.Context(), c.Kubeconfig()))
	applyFeatures(c)
	environment.verify(c)

	if environment.Disturb == nil {
		environment.Disturb = Reboot
	}
	environment.Disturb(c)
	environment.verify(c)
	c.Must(c.CheckNoDisagreement(c.T.Context(), ""))
	if environment.Finally != nil {
		environment.Finally(c)
	}

	c.RunKith(0, "uninstall", timeoutFlag(c), requestTimeoutFlag, "--cleanup", "--yes")
	withoutNode(c, environment.Guest).CheckSnapshotUnchanged("kith install and kith uninstall --cleanup", before)
}

func (r Environment) verify(c *fixture.Cluster) {
	c.T.Helper()
	AwaitFeatures(c)
	c.RunKith(0, "test", timeoutFlag(c), requestTimeoutFlag)
	c.AwaitKith("status "+requestTimeoutFlag, 0, fmt.Sprintf("%d of %[1]d also encrypt traffic to node IPs", len(c.Members)))
	if r.Check != nil {
		r.Check(c)
	}
}

// Reboot power-cycles the last node.
func Reboot(c *fixture.Cluster) {
	c.T.Helper()
	c.Must(c.PowerCycle(c.NodeName(len(c.Members) - 1)))
}

// requestTimeoutFlag leaves time for an exec into a pod on an emulated CPU.
const requestTimeoutFlag = "--request-timeout=2m"

func timeoutFlag(c *fixture.Cluster) string { return fmt.Sprint("--timeout=", c.Poller.Timeout) }

// withoutNode returns a view of the cluster that lacks the named node. The view is valid until a node reboots.
func withoutNode(c *fixture.Cluster, name string) *fixture.Cluster {
	view, lab := c.For(c.T), *c.Cluster
	lab.Members = slices.DeleteFunc(slices.Clone(lab.Members), func(n cluster.Node) bool { return n.Name == name })
	view.Cluster = &lab
	return view
}
