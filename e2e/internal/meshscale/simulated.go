package meshscale

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/e2e/internal/scale"
)

const (
	// realNodes counts the measured node and the node that joins.
	realNodes = 2
	// oldGeneration is the key generation after a year of weekly rotations.
	oldGeneration = 53
	// simulatedIdleTime is longer than idleTime, because only one node is measured.
	simulatedIdleTime = time.Minute
	announcedPods     = 20
)

// runAmongSimulatedPeers measures one real agent in an old cluster of simulated peers.
func (m *mesh) runAmongSimulatedPeers(ctx context.Context) (err error) {
	if m.cluster, err = scale.StartCluster(ctx, m.Cluster); err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	m.generation = oldGeneration
	if err := m.cluster.StartSimulatedPeers(ctx, writeOldKeys, abort); err != nil {
		return fmt.Errorf("start the simulated peers: %w", errors.Join(err, context.Cause(ctx)))
	}
	m.logPhase("simulated peers")
	for i, phase := range []struct {
		name string
		run  func(context.Context) error
	}{{"start", m.startMeasuredNode}, {"idle", m.measureIdleNode}, {"join", m.measureJoin}, {"pods", m.measureAnnouncements}} {
		if i > 0 && !m.Phases.MatchString(phase.name) {
			continue
		}
		if err := phase.run(ctx); err != nil {
			return fmt.Errorf("measure %q: %w", phase.name, errors.Join(err, context.Cause(ctx)))
		}
		m.logPhase(phase.name)
	}
	return nil
}

// writeOldKeys gives a node WireGuard keys of oldGeneration.
func writeOldKeys(stateDir string) error {
	text := fmt.Appendln(nil, oldGeneration)
	for range 2 {
		key := make([]byte, 32)
		rand.Read(key)
		text = fmt.Appendln(text, base64.StdEncoding.EncodeToString(key))
	}
	return errors.Join(os.MkdirAll(stateDir, 0o700), os.WriteFile(filepath.Join(stateDir, "wireguard.keys"), text, 0o600))
}

func (m *mesh) startMeasuredNode(ctx context.Context) error {
	if err := m.addNodesUpTo(1)(ctx); err != nil {
		return err
	}
	if err := errors.Join(writeOldKeys(m.nodes[0].StateDir), m.startAgentsFrom(0)(ctx)); err != nil {
		return err
	}
	if err := m.awaitAllSettled(ctx); err != nil {
		return err
	}
	m.logPhase("settled")
	// The measured node now retransmits every member's claim 12 times, in 12 packets a second that hold at least three
	// each.
	backlog := time.Duration(m.Cluster.Simulated) * time.Second / 3
	return errors.Join(sleep(ctx, backlog), m.awaitQuietGossip(ctx), m.addPeakMemory("Start", m.nodes[0]))
}

// awaitAllSettled queries the measured node last, because its reports would add to the measured CPU time.
func (m *mesh) awaitAllSettled(ctx context.Context) error {
	newest := m.nodes[len(m.nodes)-1]
	for err := newest.CheckSimulatedPeers(ctx); err != nil; err = newest.CheckSimulatedPeers(ctx) {
		if sleep(ctx, statusInterval) != nil {
			return fmt.Errorf("wait for the simulated peers to settle: %w", err)
		}
	}
	return m.awaitSettled(ctx)
}

// awaitQuietGossip waits until the simulated peers, which gossip over the loopback interface, have no claims left to
// retransmit. A member then sends less than one packet a second, and otherwise more than twelve.
func (m *mesh) awaitQuietGossip(ctx context.Context) error {
	const window, quietPacketsPerPeer = 2 * time.Second, 8
	for before := uint64(0); ; {
		loopback, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		sent := loopback.Attrs().Statistics.TxPackets - before
		if sent < uint64(quietPacketsPerPeer*m.Cluster.Simulated) {
			return nil
		}
		before += sent
		if sleep(ctx, window) != nil {
			return fmt.Errorf("wait for gossip to end: %d packets in %s", sent, window)
		}
	}
}

// measureNodeUsage runs work, and returns what the measured node used meanwhile. It records that node's peak memory.
func (m *mesh) measureNodeUsage(ctx context.Context, name string, work func() error) (usage, error) {
	if err := m.nodes[0].ResetPeakMemory(); err != nil {
		return usage{}, err
	}
	used, err := m.measureUsage(ctx, name, m.nodes[:1], work)
	if err != nil {
		return usage{}, err
	}
	return used, m.addPeakMemory(name, m.nodes[0])
}

func (m *mesh) addPeakMemory(name string, n *node) error {
	agent, wireGuard, err := n.PeakMemory()
	if err == nil {
		m.results.add(name+": agent's peak memory (MiB)", agent)
		m.results.add(name+": wireguard-go's peak memory (MiB)", wireGuard)
	}
	return err
}

func (m *mesh) measureIdleNode(ctx context.Context) error {
	used, err := m.measureNodeUsage(ctx, "Idle", func() error { return sleep(ctx, simulatedIdleTime) })
	if err == nil {
		m.addIdleUsage(used, simulatedIdleTime)
	}
	return err
}

// measureJoin measures from the creation of the new Node until gossip has spread all claims that the join caused.
func (m *mesh) measureJoin(ctx context.Context) error {
	used, err := m.measureNodeUsage(ctx, "Join", func() error {
		start := time.Now()
		if err := m.addNodesUpTo(realNodes)(ctx); err != nil {
			return err
		}
		for _, step := range []struct {
			title string
			wait  func(context.Context) error
		}{{"new agent ready", m.startAgentsFrom(1)}, {"all nodes settled", m.awaitAllSettled}, {"gossip quiet", m.awaitQuietGossip}} {
			if err := step.wait(ctx); err != nil {
				return err
			}
			m.results.add("Join: "+step.title+" (s)", time.Since(start).Seconds())
		}
		return exchangePackets(ctx, m.nodes)
	})
	if err != nil {
		return err
	}
	m.results.add("Join: agent's CPU (ms)", 1000*used.agentCPU)
	m.results.add("Join: wireguard-go's CPU (ms)", 1000*used.wireGuardCPU)
	m.results.add("Join: received (kB)", used.bytes/1000)
	return m.addPeakMemory("New node", m.nodes[1])
}

// measureAnnouncements starts pods on the measured node, which announces each pod's IP to every peer, and counts the
// packets that did not fit in the queues of the WireGuard devices.
func (m *mesh) measureAnnouncements(ctx context.Context) error {
	const lastRetransmission = 2 * time.Second
	if err := m.nodes[0].ResetPeakMemory(); err != nil {
		return err
	}
	for _, interval := range []time.Duration{800 * time.Millisecond, 0} {
		sentBefore, droppedBefore, errBefore := m.nodes[0].tunnelPackets()
		var pods errgroup.Group
		for i := range time.Duration(announcedPods) {
			pods.Go(func() error { return errors.Join(sleep(ctx, i*interval), m.nodes[0].StartPod(ctx)) })
		}
		if err := errors.Join(errBefore, pods.Wait(), sleep(ctx, lastRetransmission)); err != nil {
			return err
		}
		sent, dropped, err := m.nodes[0].tunnelPackets()
		if err != nil {
			return err
		}
		name := fmt.Sprintf("%d pods, %s apart", announcedPods, interval)
		m.results.add(name+": tunnel packets sent", float64(sent-sentBefore))
		m.results.add(name+": tunnel packets dropped", float64(dropped-droppedBefore))
	}
	return m.addPeakMemory("Pods", m.nodes[0])
}
