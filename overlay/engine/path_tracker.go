package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

type (
	// Prober sends probes to nodes through the tunnel.
	Prober interface {
		// SetTargets sets this node's mesh IPs and the nodes to probe.
		SetTargets(own []netip.Addr, to []path.Destination) error
		Paths() []path.Path
	}
	// PMTURules manages the nftables rules that drop ICMP errors that report an MTU below a path MTU that probes have
	// confirmed.
	PMTURules interface {
		// ConfirmedMTUs returns the confirmed path MTUs that the previous agent process left in the nftables rules.
		ConfirmedMTUs(context.Context) []ConfirmedMTU
		SetConfirmedMTUs([]ConfirmedMTU)
		// ICMPDropCounts returns, for each ConfirmedMTU, the number of dropped ICMP errors that reported a lower MTU.
		// Several of them may share one counter.
		ICMPDropCounts([]ConfirmedMTU) (map[ConfirmedMTU]uint64, error)
	}
	// UnderlayMTUFunc returns two underlay MTUs for an endpoint: the limit of the local route, and the kernel's cached
	// path MTU, which ICMP errors can lower.
	UnderlayMTUFunc func(endpoint netip.AddrPort) (limit, cachedMTU int, err error)
)

// PathTracker tells the Prober which nodes to probe, and passes the path MTUs that the probes confirm to the nftables
// Rules. Set the exported fields before calling Run.
type PathTracker struct {
	Log         *slog.Logger
	Mesh        func() overlay.Mesh
	Members     func() []overlay.Member
	Peers       PeerLister
	UnderlayMTU UnderlayMTUFunc
	Prober      Prober
	Rules       PMTURules
	// Changed fires when the mesh may have changed, so that a new node is probed immediately.
	Changed <-chan struct{}
	// PingFails pings a node outside the tunnel, and reports whether the ping was lost. It may be nil.
	PingFails func(node string) bool

	now       func() time.Time // the clock that handshakes are compared with; time.Now if nil
	lastPings time.Time
	evidence  *pmtuEvidence
	index     peerIndex
}

// peerPollInterval is how often the WireGuard peers are polled. Polling is needed because WireGuard sends no events for
// its byte counters.
const peerPollInterval = 5 * time.Second

// minPeerPollInterval is the minimum time between two polls, however often the mesh changes.
const minPeerPollInterval = time.Second

// Run calls Track periodically and after each mesh change, until ctx is canceled.
func (t *PathTracker) Run(ctx context.Context) error {
	logged := ""
	for {
		if err := t.Track(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			t.Log.Warn("failed to probe the paths to other nodes", "error", err)
		}
		minDelay := time.After(minPeerPollInterval)
		select {
		case <-ctx.Done():
			return nil
		case <-t.Changed:
		case <-task.AfterAligned(peerPollInterval):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-minDelay:
		}
	}
}

// Track updates the probe targets, and updates the Rules if the confirmed path MTUs have changed. It is not safe for
// concurrent use.
func (t *PathTracker) Track(ctx context.Context) error {
	if t.now == nil {
		t.now = time.Now
	}
	if t.evidence == nil {
		before := t.Rules.ConfirmedMTUs(ctx)
		t.evidence = &pmtuEvidence{inheritedMTUs: before, confirmedMTUs: before, agentStart: time.Now()}
	}
	mtus, mesh := t.evidence, t.Mesh()
	peers, err := t.Peers.Peers(ctx)
	if err != nil {
		return err
	}
	contradicted, err := mtus.contradictedAddresses(t.Rules.ICMPDropCounts)
	if err != nil {
		t.Log.Debug("failed to read ICMP drop counters; path MTU changes may be detected late", "error", err)
	}
	t.index.update(mesh, peers, t.Members(), t.now())
	targets := t.index.probeTargets(t.UnderlayMTU, contradicted)
	for i := range targets {
		targets[i].Quiet = mesh.QuietNodes[targets[i].Name]
	}
	t.pingSilentNodes(targets)
	err = t.Prober.SetTargets(mesh.OwnAddresses(), targets)
	now := time.Now()
	if confirmed := mtus.mergeInherited(mtus.confirmedUnderlayMTUs(&t.index, t.Prober.Paths(), now), now); !slices.Equal(confirmed, mtus.confirmedMTUs) {
		t.Rules.SetConfirmedMTUs(confirmed)
		mtus.confirmedMTUs = confirmed
	}
	return err
}

// minPingInterval is the minimum time between two pings of a node.
const minPingInterval = 2 * time.Second

// pingSilentNodes sets PingFailed for the targets whose WireGuard peers may soon be recreated. Gossip can take half a
// minute to declare the other side of a partition dead, and the sessions with those nodes are still valid.
func (t *PathTracker) pingSilentNodes(targets []path.Destination) {
	if t.PingFails == nil || time.Since(t.lastPings) < minPingInterval {
		return
	}
	silent := map[string]bool{}
	for _, p := range t.Prober.Paths() {
		if p.RecreatedAt.Before(p.UnresponsiveSince) {
			silent[p.Node] = true
		}
	}
	var pings sync.WaitGroup
	for i := range targets {
		target := &targets[i]
		if target.Alive && silent[target.Name] {
			t.lastPings = time.Now()
			pings.Go(func() { target.PingFailed = t.PingFails(target.Name) })
		}
	}
	pings.Wait()
}

// probeSizes returns two packet sizes for probing endpoint. limit is the largest packet that this node can send into
// the tunnel. cachedLimit is the largest packet that fits the kernel's cached path MTU, or zero if that is unknown. It
// is only a reason to probe, and does not limit the probes.
func probeSizes(mtu int, endpoint netip.AddrPort, underlayMTU UnderlayMTUFunc) (limit, cachedLimit int) {
	if !endpoint.IsValid() {
		return mtu, 0
	}
	routeMTU, cachedMTU, err := underlayMTU(endpoint)
	if err != nil {
		return mtu, 0
	}
	return min(mtu, overlay.InnerMTU(routeMTU, endpoint)), overlay.InnerMTU(cachedMTU, endpoint)
}
