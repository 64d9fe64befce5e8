package meshscale

import (
	"fmt"
	"time"
)

// status holds the fields of an agent's report that describe the mesh.
type status struct {
	Ready   bool
	Reasons []string
	Device  struct{ Kind string }
	Keys    struct{ Generation, Settled uint32 }
	Members []struct{ Node, State string }
	Peers   []struct {
		Node, PresharedKey string
		Lane               uint32
		LastHandshake      time.Time
	}
	TunnelPaths []struct {
		Node        string
		SilentSince time.Time
	} `json:"ways"`
}

func (s status) silentPeers() (count int) {
	for _, w := range s.TunnelPaths {
		if !w.SilentSince.IsZero() {
			count++
		}
	}
	return count
}

// checkSettled returns what the agent still lacks in a mesh of the given size, or nil. A settled agent is ready and has
// reached the key generation. It sees every node alive in gossip, has given up on no node's probes, and sends to each
// node on that generation's lane, with a session and a preshared key.
func (s status) checkSettled(nodes int, generation uint32) error {
	switch {
	case !s.Ready:
		return fmt.Errorf("it is not ready: %q", s.Reasons)
	case len(s.Members) != nodes || len(s.Peers) != nodes-1:
		return fmt.Errorf("it has %d members and %d peers in a mesh of %d nodes", len(s.Members), len(s.Peers), nodes)
	case s.Keys.Settled < generation || s.Keys.Settled != s.Keys.Generation:
		return fmt.Errorf("it has key generation %d, and has settled in %d", s.Keys.Generation, s.Keys.Settled)
	case s.silentPeers() > 0:
		return fmt.Errorf("%d peers do not respond to its probes", s.silentPeers())
	}
	for _, m := range s.Members {
		if m.State != "alive" {
			return fmt.Errorf("member %s is %s", m.Node, m.State)
		}
	}
	for _, p := range s.Peers {
		if p.PresharedKey != "agreed" || p.LastHandshake.IsZero() || p.Lane != s.Keys.Generation%2 {
			return fmt.Errorf("it has no protected session on the current lane: %+v", p)
		}
	}
	return nil
}
