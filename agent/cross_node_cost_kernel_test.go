//go:build kernel

package agent

import (
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/config"
)

// baselineRounds is the number of measurements of which a baseline is the median.
const baselineRounds = 5

// crossNodeBaseline has the costs of a lab without Kith's table. The benchmarks that share it have the same divisor, so
// their ratios can be compared with each other.
type crossNodeBaseline struct {
	family    int
	workloads []workload
	costs     map[string]float64 // by workload; empty until a benchmark needs it
}

func newBaseline(family int, all []workload) crossNodeBaseline {
	return crossNodeBaseline{family, all, map[string]float64{}}
}

// compare runs a sub-benchmark with a lab that configure has changed. For each workload, it reports the median cost as a
// multiple of the baseline.
func (base crossNodeBaseline) compare(b *testing.B, name string, configure func(crossNodeLab)) {
	b.Run(name, func(b *testing.B) {
		// The baseline comes first, because a running recorder makes conntrack prepare events in every namespace.
		if len(base.costs) == 0 {
			base.measure(b)
		}
		l := newCrossNodeLab(b, base.family)
		configure(l)
		costs := map[string][]float64{}
		for b.Loop() {
			for _, w := range base.workloads {
				costs[w.name] = append(costs[w.name], l.measure(w))
			}
		}
		b.ReportMetric(0, "ns/op")
		for kind := range costs {
			b.ReportMetric(base.costs[kind], "baseline-"+kind+"-ns")
			b.ReportMetric(medianValue(costs[kind])/base.costs[kind], kind+"-ratio")
		}
	})
}

func (base crossNodeBaseline) measure(b *testing.B) {
	l := newCrossNodeLab(b, base.family)
	costs := map[string][]float64{}
	for range baselineRounds {
		for _, w := range base.workloads {
			costs[w.name] = append(costs[w.name], l.measure(w))
		}
	}
	for kind := range costs {
		base.costs[kind] = medianValue(costs[kind])
	}
}

// settleTime is long enough for a recorder to process the events that it has been sent, which it reads once a
// second.
const settleTime = 2 * time.Second

// measure returns the CPU time per unit: that of the two ends, and of all other processes. The latter include the
// recorders, and the kernel's threads, in which WireGuard runs.
func (l crossNodeLab) measure(w workload) float64 {
	if w.interval > 0 {
		return l.measureConnections(w)
	}
	return float64(l.withOtherProcesses(func() time.Duration { return l.run(w) })) / float64(w.units)
}

// measureConnections also counts the end of each conntrack entry, and fails unless the recorders have every connection.
func (l crossNodeLab) measureConnections(w workload) float64 {
	l.flushConntrack()
	emptyFlush := l.flushConntrack() // the cost of walking the hash table
	time.Sleep(settleTime)
	before := l.recorderReports()
	time.Sleep(settleTime) // a report ends with a garbage collection
	total := l.withOtherProcesses(func() time.Duration {
		used := l.run(w)
		// The last connection needs its conntrack entries to close. Otherwise its sockets linger, and a later connection
		// from the same port is reset once and gets a second record.
		time.Sleep(w.interval)
		used += l.flushConntrack() - emptyFlush
		time.Sleep(settleTime)
		return used
	})
	want := uint64(w.units)
	if l.recording.flows.Record == config.RecordDenied {
		want = 0
	}
	for i, after := range l.recorderReports() {
		if got := after.Connections - before[i].Connections; got != want {
			l.Fatalf("%s recorded %d connections, want %d", l.nodes[i].apiNode.Name, got, want)
		}
		total += after.GarbageCost
	}
	return float64(total) / float64(w.units)
}

func (l crossNodeLab) run(w workload) time.Duration {
	return w.run(l, l.client.pod, l.server.pod, l.server.attachment.Addresses[l.family])
}

// withOtherProcesses returns the result of work, plus the CPU time that other processes use meanwhile.
func (l crossNodeLab) withOtherProcesses(work func() time.Duration) time.Duration {
	before := cpuTimeOfOtherProcesses(l)
	total := work()
	for pid, after := range cpuTimeOfOtherProcesses(l) {
		total += max(after-before[pid], 0)
	}
	return total
}

// flushConntrack deletes the conntrack entries of both nodes, and returns the CPU time of that.
func (l crossNodeLab) flushConntrack() (used time.Duration) {
	for _, n := range l.nodes {
		mustDo(l, "flush conntrack", n.do(func() error {
			start := readClock(unix.CLOCK_THREAD_CPUTIME_ID)
			err := netlink.ConntrackTableFlush(netlink.ConntrackTable)
			used += readClock(unix.CLOCK_THREAD_CPUTIME_ID) - start
			return err
		}))
	}
	return used
}

func (l crossNodeLab) recorderReports() (all []recorderReport) {
	for _, p := range l.recording.recorders {
		report, err := p.report()
		mustDo(l, "get a recorder's report", err)
		all = append(all, report)
	}
	return all
}
