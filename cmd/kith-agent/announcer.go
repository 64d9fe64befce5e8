package main

import (
	"context"
	"sync"
	"time"

	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

const (
	// followEvery is the interval at which expired hints are dropped and a failed Follow is retried.
	followEvery = 5 * time.Second
	// startupEvery replaces it until the existing pods are announced.
	startupEvery = time.Second
	// renewEvery lets an announcement survive several lost renewals.
	renewEvery = announce.Lifetime / 6
)

// keepAnnouncer keeps the announcer's list of nodes current. Once after startup it announces the existing pods, because the
// previous agent may have exited before it could. It also renews announcements until the API reports the IPs.
func (a *agent) keepAnnouncer(ctx context.Context) error {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	renewing.Go(func() { a.enforcer.RenewAnnouncements(ctx, a.announcer, renewEvery) })
	changed := a.meshChanged.Subscribe()
	follow, announced, failed := true, false, ""
	for {
		state := a.mesh.Get().engine.State()
		if follow { // it lists all interfaces of the node
			if err := a.announcer.Follow(state.Mesh.OwnAddresses(), others(state.Mesh)); err == nil {
				failed = ""
			} else if err.Error() != failed {
				failed = err.Error()
				a.log.Warn("failed to exchange the IPs of new pods with other nodes", "error", err)
			}
		}
		if !announced && state.Up && a.enforcer.Completed() {
			a.enforcer.AnnounceAgain(ctx, a.announcer)
			announced = true
		}
		interval := followEvery
		if !announced {
			interval = startupEvery
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			follow = true
		case <-task.Beat(interval):
			follow = failed != ""
			a.input.DropHints(time.Now())
		}
	}
}

// withheldNodes returns the nodes that are not probed for lack of a session. WireGuard would only queue their announcements, and
// wireguard-go spends 64 KiB on each.
func (m *mesh) withheldNodes() map[string]bool {
	nodes := map[string]bool{}
	for _, p := range m.prober.Paths() {
		if p.Withheld {
			nodes[p.Node] = true
		}
	}
	return nodes
}

// others are the nodes that the mesh device vouches for: it takes their addresses from them alone.
func others(mesh overlay.Mesh) []announce.Node {
	var out []announce.Node
	cidrs := mesh.PodCIDRs()
	for _, p := range mesh.Lanes[0].Peers {
		out = append(out, announce.Node{Name: p.Name, Addresses: overlay.MeshAddresses(cidrs[p.Name]), CIDRs: cidrs[p.Name]})
	}
	return out
}
