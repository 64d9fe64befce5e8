package meshscale

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/e2e/internal/scale"
)

const (
	// idleTime is a multiple of the intervals of the agent's periodic tasks. It is too short to include the handshakes
	// with which WireGuard renews each session every two minutes.
	idleTime = 30 * time.Second
	// quietTime separates two measurements, because settled agents still check their lanes and negotiate the preshared
	// keys of the idle lane for a few seconds.
	quietTime = 10 * time.Second
	// partitionTime is long enough for probes and gossip to give up on the other side.
	partitionTime = 30 * time.Second
	// statusInterval is the time between two status requests to an agent that has not settled.
	statusInterval = 250 * time.Millisecond
	// concurrentStarts limits how many agents are starting at once. Fifty at once overload two cores for so long that
	// their requests time out and are repeated, which nodes with their own cores would not cause.
	concurrentStarts = 4
	// partitionBridge holds the nodes that the partition cuts off.
	partitionBridge = "island"
)

// mesh holds the nodes of one size, and the results measured on them.
type mesh struct {
	job
	started    time.Time
	cluster    *scale.Cluster
	nodes      []*node
	generation uint32 // the key generation that the last rotation requested
	results    column
}

// event is a change after which the mesh must converge. Only trigger and the convergence are measured.
type event struct {
	name             string
	prepare, trigger func(context.Context) error
	startsAgents     bool // trigger returns when the agents are ready, and that time is reported
	keepsTraffic     bool // all pairs pass packets from the start, so that time is not reported
}

func (m *mesh) run(ctx context.Context) (err error) {
	if m.cluster, err = scale.StartCluster(ctx, m.Cluster); err != nil {
		return err
	}
	initial := m.Cluster.Nodes
	if m.Phases.MatchString("join") {
		initial--
	}
	coldStart := event{name: "Cold start", prepare: m.addNodesUpTo(initial), trigger: m.startAgentsFrom(0), startsAgents: true}
	if err := m.phaseOf(coldStart)(ctx); err != nil {
		return err
	}
	for _, phase := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"join", m.phaseOf(event{name: "Join", prepare: m.addNodesUpTo(m.Cluster.Nodes), trigger: m.startAgentsFrom(initial), startsAgents: true})},
		{"idle", m.measureIdle},
		{"rotation", m.phaseOf(event{name: "Key rotation", trigger: m.rotate, keepsTraffic: true})},
		{"partition", m.phaseOf(event{name: "Healed partition", prepare: m.partition, trigger: m.moveHalfTo(scale.Bridge)})},
	} {
		if !m.Phases.MatchString(phase.name) {
			continue
		}
		if err := sleep(ctx, quietTime); err != nil {
			return err
		}
		if err := phase.run(ctx); err != nil {
			return err
		}
	}
	return nil
}

// phaseOf returns a function that prepares and measures e.
func (m *mesh) phaseOf(e event) func(context.Context) error {
	return func(ctx context.Context) error {
		if e.prepare != nil {
			if err := e.prepare(ctx); err != nil {
				return fmt.Errorf("prepare %q: %w", e.name, err)
			}
		}
		if err := m.measureEvent(ctx, e); err != nil {
			return fmt.Errorf("measure %q: %w", e.name, err)
		}
		m.logPhase(e.name)
		return nil
	}
}

func (m *mesh) logPhase(name string) {
	fmt.Fprintf(os.Stderr, "  [%5.1fs] %s\n", time.Since(m.started).Seconds(), name)
}

func (m *mesh) addNodesUpTo(count int) func(context.Context) error {
	return func(ctx context.Context) error {
		for len(m.nodes) < count {
			n, err := m.newNode(ctx, len(m.nodes))
			if err != nil {
				return err
			}
			m.nodes = append(m.nodes, n)
		}
		return nil
	}
}

func (m *mesh) startAgentsFrom(first int) func(context.Context) error {
	return func(ctx context.Context) error {
		var g errgroup.Group
		g.SetLimit(concurrentStarts)
		for _, n := range m.nodes[first:] {
			g.Go(func() error {
				if err := n.StartAgent(ctx); err != nil {
					return fmt.Errorf("start %s: %w", n.Name, err)
				}
				return nil
			})
		}
		return g.Wait()
	}
}

func (m *mesh) rotate(ctx context.Context) error {
	var response struct{ Generation uint32 }
	err := m.nodes[0].call(ctx, http.MethodPost, "/v1/mesh/rotate", &response)
	m.generation = response.Generation
	return err
}

// partition cuts half of the nodes off from the other half and from the API server. No link goes down, so the nodes
// notice only that packets are lost.
func (m *mesh) partition(ctx context.Context) error {
	err := scale.RunIP(ctx, "link add "+partitionBridge+" type bridge", "link set "+partitionBridge+" up")
	if err := errors.Join(err, m.moveHalfTo(partitionBridge)(ctx), sleep(ctx, partitionTime)); err != nil {
		return err
	}
	s, err := m.nodes[0].status(ctx)
	if err == nil && s.silentPeers() < len(m.nodes)/2 {
		err = fmt.Errorf("%s has lost %d peers in the partition, want %d", m.nodes[0].Name, s.silentPeers(), len(m.nodes)/2)
	}
	return err
}

func (m *mesh) moveHalfTo(bridge string) func(context.Context) error {
	return func(ctx context.Context) error {
		var commands []string
		for _, n := range m.nodes[len(m.nodes)-len(m.nodes)/2:] {
			commands = append(commands, "link set "+n.Port+" master "+bridge)
		}
		return scale.RunIP(ctx, commands...)
	}
}

// measureEvent triggers e, and records when all pairs exchanged packets, when all agents had settled, and the resources
// used until then.
func (m *mesh) measureEvent(ctx context.Context, e event) error {
	var triggered, connected, settled time.Duration
	used, err := m.measureUsage(ctx, e.name, m.nodes, func() error {
		start := time.Now()
		if err := e.trigger(ctx); err != nil {
			return err
		}
		triggered = time.Since(start)
		g, ctx := errgroup.WithContext(ctx)
		g.Go(func() error {
			err := exchangePackets(ctx, m.nodes)
			connected = time.Since(start)
			return err
		})
		g.Go(func() error { return m.awaitSettled(ctx) })
		err := g.Wait()
		settled = time.Since(start)
		return err
	})
	if err != nil {
		return err
	}
	// Settling moves routes between the lanes, so the earlier packets do not prove that the final state works.
	if err := exchangePackets(ctx, m.nodes); err != nil {
		return err
	}
	if e.startsAgents {
		m.results.add(e.name+": all agents ready (s)", triggered.Seconds())
	}
	if !e.keepsTraffic {
		m.results.add(e.name+": all pairs pass packets (s)", connected.Seconds())
	}
	m.results.add(e.name+": all agents settled (s)", settled.Seconds())
	m.results.add(e.name+": agent's CPU (ms)", 1000*used.agentCPU)
	m.results.add(e.name+": wireguard-go's CPU (ms)", 1000*used.wireGuardCPU)
	m.results.add(e.name+": CPU of both, per peer (ms)", 1000*(used.agentCPU+used.wireGuardCPU)/float64(len(m.nodes)-1))
	m.results.add(e.name+": received (kB)", used.bytes/1000)
	return nil
}

// awaitSettled waits for one agent after another, newest first, so that few status requests add to the measured CPU time.
func (m *mesh) awaitSettled(ctx context.Context) error {
	for _, n := range slices.Backward(m.nodes) {
		for {
			s, err := n.status(ctx)
			if err == nil {
				m.results.WireGuard = s.Device.Kind
				err = s.checkSettled(len(m.nodes)+m.Cluster.Simulated, m.generation)
			}
			if err == nil {
				break
			}
			if sleep(ctx, statusInterval) != nil {
				return fmt.Errorf("wait for %s to settle: %w", n.Name, err)
			}
		}
	}
	return nil
}

func (m *mesh) measureIdle(ctx context.Context) error {
	used, err := m.measureUsage(ctx, "Idle", m.nodes, func() error { return sleep(ctx, idleTime) })
	if err == nil {
		m.addIdleUsage(used, idleTime)
	}
	return err
}

func (m *mesh) addIdleUsage(used usage, period time.Duration) {
	seconds := period.Seconds()
	m.results.add("Idle: agent's CPU (% of a core)", 100*used.agentCPU/seconds)
	m.results.add("Idle: wireguard-go's CPU (% of a core)", 100*used.wireGuardCPU/seconds)
	m.results.add("Idle: received (kB/s)", used.bytes/1000/seconds)
	m.results.add("Idle: received (packets/s)", used.packets/seconds)
	m.results.add("Idle: sent (kB/s)", used.sentBytes/1000/seconds)
}

// measureUsage runs work, and returns what the mean node used meanwhile. If profiles are wanted, it also saves a CPU
// profile of the first agent for the first ten seconds.
func (m *mesh) measureUsage(ctx context.Context, name string, nodes []*node, work func() error) (usage, error) {
	before, err := meanUsage(nodes)
	if err != nil {
		return usage{}, err
	}
	var profile errgroup.Group
	if m.Profile {
		profile.Go(func() error { return m.saveProfile(ctx, strings.ReplaceAll(strings.ToLower(name), " ", "-")+".cpu") })
	}
	if err := work(); err != nil {
		return usage{}, err
	}
	after, err := meanUsage(nodes)
	return after.minus(before), errors.Join(err, profile.Wait())
}

func (m *mesh) saveProfile(ctx context.Context, file string) error {
	for {
		data, err := m.nodes[0].Get(ctx, "/debug/pprof/profile?seconds=10")
		if err == nil {
			return os.WriteFile(filepath.Join(m.Cluster.Logs, file), data, 0o644)
		}
		if sleep(ctx, statusInterval) != nil { // the agent may not be listening yet
			return fmt.Errorf("profile %s: %w", m.nodes[0].Name, err)
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
