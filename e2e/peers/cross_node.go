package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/window"
)

// CrossNode is the benchmark of traffic between two pods on different nodes.
//
// Each side of the comparison has two nodes in one cluster, and all sides use the same WireGuard implementation and
// MTU. In each round, the sides take short turns in random order. Ratios are computed within a round, because the
// host's speed drifts by more than the sides differ.
type CrossNode struct {
	// Duration is the time after which no further round begins.
	Duration time.Duration
	// Release is empty, or the commit of artifacts.LatestRelease to measure as a further side.
	Release string
}

// Run starts a cluster, measures all sides, writes Markdown tables to w and removes the cluster.
func (c CrossNode) Run(ctx context.Context, b *artifacts.Builder, w io.Writer) (err error) {
	l := &crossNodeLab{Lab: &Lab{builder: b, endpoints: map[string]*window.Endpoint{}}}
	if l.sides, err = l.newSides(c.Release); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Down()) }()
	if err := l.up(ctx); err != nil {
		return err
	}
	b.Logf("measuring for %s", c.Duration)
	result := &crossNodeResult{sides: l.sides, loads: crossNodeLoads()}
	start, initialLoadAvg := time.Now(), loadAverage()
	result.measureRound(ctx, measureTurn)
	result.rounds, result.failures = nil, nil // the first round warms up buffers and caches
	for ctx.Err() == nil && (len(result.rounds) == 0 || time.Since(start) < c.Duration) {
		result.measureRound(ctx, measureTurn)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	header := fmt.Sprintf("%s %s, IPv4, MTU %d.", describeHost(start, initialLoadAvg), l.wireGuard, podMTU)
	if _, err := io.WriteString(w, result.markdown(header)); err != nil {
		return err
	}
	return result.checkComplete()
}

const (
	crossNodeTurn   = 250 * time.Millisecond
	parallelStreams = 4
	udpInFlight     = 32
)

// crossNodeLoad is one kind of traffic.
type crossNodeLoad struct {
	name string
	unit loadUnit
	// run sends traffic for one turn, and returns the number of bytes, round trips or connections.
	run func(from, to *window.Endpoint) (int, error)
}

// loadUnit converts a rate in units per second, and a cost in CPU seconds per unit, for the tables.
type loadUnit struct {
	rateName, cpuName   string
	rateScale, cpuScale float64
}

func crossNodeLoads() []crossNodeLoad {
	bytes, events := loadUnit{"Gbit/s", "CPU s/GB", 8e-9, 1e9}, loadUnit{"per second", "CPU µs", 1, 1e6}
	return []crossNodeLoad{
		{"TCP stream", bytes, func(from, to *window.Endpoint) (int, error) { return streamTCP(from, to, 1, crossNodeTurn) }},
		{fmt.Sprintf("%d TCP streams", parallelStreams), bytes, func(from, to *window.Endpoint) (int, error) {
			return streamTCP(from, to, parallelStreams, crossNodeTurn)
		}},
		{"TCP request/response", events, func(from, to *window.Endpoint) (int, error) { return echoTCP(from, to, crossNodeTurn) }},
		{fmt.Sprintf("%d-byte UDP echo, %d in flight", echoLen, udpInFlight), events, func(from, to *window.Endpoint) (int, error) {
			return echoUDP(from, to, udpInFlight, crossNodeTurn)
		}},
		{"new TCP connection", events, func(from, to *window.Endpoint) (int, error) {
			all, err := measureConnects(from, to, 1, crossNodeTurn)
			return len(all), err
		}},
	}
}

// turnResult is what one side achieved in one turn, in the units of the tables.
type turnResult struct{ rate, cpu float64 }

// turnKey identifies a turn within its round.
type turnKey struct {
	load string
	side *side
}

// crossNodeResult holds the turns of all rounds. A turn that failed is missing from its round.
type crossNodeResult struct {
	sides    []*side
	loads    []crossNodeLoad
	rounds   []map[turnKey]turnResult
	failures map[turnKey][]error
}

func (r *crossNodeResult) measureRound(ctx context.Context, measure func(*side, crossNodeLoad) (turnResult, error)) {
	if r.failures == nil {
		r.failures = map[turnKey][]error{}
	}
	round, order := map[turnKey]turnResult{}, slices.Clone(r.sides)
	for _, load := range r.loads {
		rand.Shuffle(len(order), func(i, k int) { order[i], order[k] = order[k], order[i] })
		for _, s := range order {
			if ctx.Err() != nil {
				return
			}
			key := turnKey{load.name, s}
			if result, err := measure(s, load); err != nil {
				r.failures[key] = append(r.failures[key], err)
			} else {
				round[key] = result
			}
		}
	}
	r.rounds = append(r.rounds, round)
}

// checkComplete fails if most turns of some side and load have failed, because the remaining turns are not
// representative.
func (r *crossNodeResult) checkComplete() error {
	for key, errs := range r.failures {
		if 2*len(errs) > len(r.rounds) {
			return fmt.Errorf("%s, %s: %d of %d turns failed: %w", key.side.name, key.load, len(errs), len(r.rounds), errs[0])
		}
	}
	return nil
}

// measureTurn runs a load on one side. The CPU time is that of this process, which holds both pods' sockets, of the
// side's agents and wireguard-go processes, and of the kernel's threads, in which kernel WireGuard encrypts.
func measureTurn(s *side, load crossNodeLoad) (turnResult, error) {
	threads, err := kernelThreads()
	if err != nil {
		return turnResult{}, err
	}
	before := readCPUClocks(slices.Concat(threads, s.pids))
	start, ownBefore := time.Now(), processCPUTime()
	units, err := load.run(s.client, s.server)
	wall, cpu := time.Since(start), processCPUTime()-ownBefore
	if err != nil {
		return turnResult{}, err
	}
	after := readCPUClocks(slices.Concat(threads, s.pids))
	for _, pid := range s.pids {
		if _, alive := after[pid]; !alive {
			return turnResult{}, fmt.Errorf("process %d has exited, so its CPU time is unknown", pid)
		}
	}
	for pid, used := range after {
		cpu += used - before[pid]
	}
	if units == 0 {
		return turnResult{}, errors.New("nothing arrived")
	}
	return turnResult{rate: float64(units) / wall.Seconds() * load.unit.rateScale, cpu: cpu.Seconds() / float64(units) * load.unit.cpuScale}, nil
}
