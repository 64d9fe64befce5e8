package echo

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// Cluster is a test cluster with echo servers.
type Cluster struct {
	*fixture.Cluster
	// Servers has one entry for each node, once StartServers has run.
	Servers []*Node
}

// NewCluster prepares a cluster for echo traffic: it turns on strict reverse path filtering on every node.
func NewCluster(base *fixture.Cluster) *Cluster {
	c := &Cluster{Cluster: base}
	c.Poller.Interval = time.Second
	for _, n := range c.Members {
		c.EnableStrictRPFilter(n.Name)
	}
	return c
}

// EnableStrictRPFilter turns on strict reverse path filtering on a node, until the node reboots.
func (c *Cluster) EnableStrictRPFilter(node string) {
	c.Must(nsenter.Path(fixture.NodeNetns(node), func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0), os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("1"), 0))
	}))
}

// AwaitPeers waits until kith status reports no problem, and every node has every other node as a peer that passes
// check.
func (c *Cluster) AwaitPeers(what string, check func(from string, to fixture.Peer) bool) (s fixture.ClusterStatus) {
	c.T.Helper()
	c.Await(what, func() error {
		out, err := c.KithOutput("status", "-o", "json")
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

// IsFullyEncrypted is a check for AwaitPeers: the tunnel carries node traffic and has a preshared key.
func IsFullyEncrypted(_ string, to fixture.Peer) bool {
	return to.NodeTrafficEncrypted && to.PresharedKey == "agreed"
}

// RotateKeys runs one WireGuard key rotation, and waits until all nodes use the new keys.
func (c *Cluster) RotateKeys() {
	c.T.Helper()
	before := c.AwaitPeers("the mesh is ready for a rotation", IsFullyEncrypted).Nodes[0].Report.Keys.Generation
	_, err := c.KithOutput("mesh", "rotate")
	c.Must(err)
	c.Await("all nodes send with new keys", func() error {
		for _, n := range c.AwaitPeers("the mesh is healthy", IsFullyEncrypted).Nodes {
			if keys := n.Report.Keys; keys.Settled <= before {
				return fmt.Errorf("%s has the keys %+v, want a generation after %d", n.Node, keys, before)
			}
		}
		return nil
	})
}
