//go:build kernel

package wireguard_test

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/overlay/wireguard"
)

// BenchmarkUnresponsivePeers compares the CPU and memory use of two wireguard-go processes, each with 200 peers that
// never respond. One process carries every probe. The other carries only the probes that the agent would send to peers
// without a session. The first two minutes, in which WireGuard's queues fill and are flushed, are not measured.
func BenchmarkUnresponsivePeers(b *testing.B) {
	const warmUp, measured = 2 * time.Minute, 90 * time.Second
	b.Setenv("GOMEMLIMIT", "256MiB") // the same limit that kith-wireguard sets
	nodes := map[string]*testNode{}
	for name, noSession := range map[string]bool{"all-probes": false, "agent": true} {
		l := newTestNetwork(b, 1500)
		l.requireMode(wireguard.Userspace)
		n := l.addNode(overlay.IPv4)
		n.routePhantomNodes()
		n.awaitDevices()
		var targets []path.Destination
		for _, other := range phantomNodes(b, 200) {
			l.nodes = append(l.nodes, other)
			targets = append(targets, path.Destination{
				Address: overlay.MeshAddress(other.object.PodCIDRs[0]), Target: path.Target{Name: other.object.Name, MaxMTU: 1440, NoSession: noSession},
			})
		}
		n.reconcile()
		prober := probe.New(7947, path.DefaultConfig())
		n.do(func() {
			if err := prober.SetTargets(overlay.MeshAddresses(n.object.PodCIDRs), targets); err != nil {
				b.Error(err)
			}
		})
		go prober.Run(b.Context())
		nodes[name] = n
	}
	time.Sleep(warmUp)
	before := map[string]time.Duration{}
	for name, n := range nodes {
		before[name] = cpuTime(b, n.process.Process.Pid)
	}
	for b.Loop() {
		time.Sleep(measured)
	}
	for name, n := range nodes {
		b.ReportMetric(100*float64(cpuTime(b, n.process.Process.Pid)-before[name])/float64(b.Elapsed()), name+"-%cpu")
		b.ReportMetric(float64(readMemoryUsage(b, n).current>>20), name+"-MiB")
	}
}

func cpuTime(b *testing.B, pid int) (total time.Duration) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		b.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	for _, field := range strings.Fields(rest)[11:13] { // utime and stime
		ticks, err := strconv.Atoi(field)
		if err != nil {
			b.Fatal(err)
		}
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}
