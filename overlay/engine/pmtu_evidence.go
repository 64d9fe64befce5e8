package engine

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

// ConfirmedMTU is a confirmed path MTU: the size of the largest underlay packet that recently reached a node's IP
// unfragmented.
type ConfirmedMTU struct {
	Address netip.Addr
	Size    uint16
}

// pmtuEvidence tracks the confirmed path MTUs, and the counts of dropped ICMP errors that contradict them.
type pmtuEvidence struct {
	confirmedMTUs []ConfirmedMTU
	dropCounts    map[ConfirmedMTU]uint64 // ICMP drop counters at the last poll
	firstSeen     map[string]time.Time    // by node name
	scanStart     int                     // index in confirmedMTUs at which the next search for contradicted paths starts
	// the confirmed path MTUs that the previous agent process left in the nftables rules
	inheritedMTUs []ConfirmedMTU
	agentStart    time.Time
}

// mergeInherited returns current plus the path MTUs that the previous agent process confirmed, so that a restart does
// not change the nftables rules. If both lists have an IP, the smaller size wins. Once this agent's own probes have had
// time to complete, it returns only current.
func (e *pmtuEvidence) mergeInherited(current []ConfirmedMTU, at time.Time) []ConfirmedMTU {
	if at.Sub(e.agentStart) >= initialProbeGrace {
		return current
	}
	out := slices.Concat(current, e.inheritedMTUs)
	slices.SortFunc(out, compareByAddressAndSize)
	return slices.CompactFunc(out, func(a, b ConfirmedMTU) bool { return a.Address == b.Address })
}

func compareByAddressAndSize(a, b ConfirmedMTU) int {
	return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Size, b.Size))
}

// maxReprobesPerPoll limits how many paths one poll marks for another probe. Paths share ICMP drop counters, so a
// single forged ICMP error could otherwise trigger probes to every node.
const maxReprobesPerPoll = 64

// contradictedAddresses returns the IPs whose confirmed path MTU is in doubt, because more ICMP errors reporting a
// lower MTU have been dropped since the previous call. It returns at most maxReprobesPerPoll IPs, and each call resumes
// the search where the previous call stopped.
func (e *pmtuEvidence) contradictedAddresses(count func([]ConfirmedMTU) (map[ConfirmedMTU]uint64, error)) (map[netip.Addr]bool, error) {
	before := e.dropCounts
	dropCounts, err := count(e.confirmedMTUs)
	if err != nil {
		return nil, err
	}
	e.dropCounts = dropCounts
	out := map[netip.Addr]bool{}
	e.scanStart %= max(len(e.confirmedMTUs), 1)
	for _, p := range slices.Concat(e.confirmedMTUs[e.scanStart:], e.confirmedMTUs[:e.scanStart]) {
		if last, known := before[p]; known && dropCounts[p] > last {
			out[p.Address] = true
		}
		if len(out) == maxReprobesPerPoll {
			break
		}
	}
	e.scanStart += len(out)
	return out, nil
}

const (
	// confirmationTTL is how long a path MTU confirmation is valid. The prober renews it more often, so that a few lost
	// probes do not let it expire.
	confirmationTTL = 30 * time.Second
	// unresponsiveConfirmationTTL is how long a confirmation is valid while the node does not respond at all, as during
	// a restart.
	unresponsiveConfirmationTTL = 10 * time.Minute
	// initialProbeGrace is how long the full MTU is assumed for a node that has not yet responded, so that probes can
	// complete first.
	initialProbeGrace = 20 * time.Second
)

// confirmedMTU returns the currently confirmed MTU inside the tunnel for p, or 0 if there is none. deviceMTU is the
// WireGuard device's MTU.
func confirmedMTU(p path.Path, deviceMTU int, firstSeen, now time.Time) int {
	switch {
	case p.MTU == 0 && now.Sub(firstSeen) < initialProbeGrace:
		return deviceMTU
	case now.Sub(p.ConfirmedAt) < confirmationTTL:
		return p.ConfirmedMTU
	case !p.UnresponsiveSince.IsZero() && p.UnresponsiveSince.Sub(p.ConfirmedAt) < confirmationTTL && now.Sub(p.UnresponsiveSince) < unresponsiveConfirmationTTL:
		return p.ConfirmedMTU
	}
	return 0
}

// updateFirstSeen records when each node first appeared in paths, and forgets the nodes that are no longer there.
func (e *pmtuEvidence) updateFirstSeen(paths []path.Path, now time.Time) {
	isNew := func(p path.Path) bool { return e.firstSeen[p.Node].IsZero() }
	if len(paths) == len(e.firstSeen) && !slices.ContainsFunc(paths, isNew) {
		return
	}
	since := make(map[string]time.Time, len(paths))
	for _, p := range paths {
		since[p.Node] = cmp.Or(e.firstSeen[p.Node], now)
	}
	e.firstSeen = since
}

// confirmedUnderlayMTUs returns the confirmed underlay path MTU for the IP of each peer that is at its own address.
func (e *pmtuEvidence) confirmedUnderlayMTUs(peers *peerIndex, paths []path.Path, now time.Time) []ConfirmedMTU {
	e.updateFirstSeen(paths, now)
	out := slices.Grow([]ConfirmedMTU(nil), len(e.confirmedMTUs))
	for _, p := range paths {
		peer := peers.find(p.Node)
		if peer == nil {
			continue
		}
		size := confirmedMTU(p, peers.deviceMTU, e.firstSeen[p.Node], now)
		if endpoint, own := peer.verifiedEndpoint(); own && size > 0 {
			size = overlay.OuterPacketSize(size, peers.deviceMTU, endpoint)
			out = append(out, ConfirmedMTU{Address: endpoint.Addr().Unmap(), Size: uint16(min(size, math.MaxUint16))})
		}
	}
	slices.SortFunc(out, compareByAddressAndSize)
	return out
}
