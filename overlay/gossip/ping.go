package gossip

import (
	"net"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/internal/task"
)

// Ping reports whether a member answers one direct ping within half of Intervals.Probe.
func (g *Gossip) Ping(name string) bool {
	addr, known := g.memberTable.lastAddress(name)
	if !known {
		return false
	}
	_, err := g.memberlist.Ping(name, net.UDPAddrFromAddrPort(addr))
	return err == nil
}

// probePacer implements memberlist.PingDelegate. After an answered probe, it holds memberlist's next one back until
// the next multiple of period. All members then probe and answer in one wakeup, which is most of what an idle member
// costs. A longer ProbeInterval would also lengthen the timeouts, and the time between unanswered probes.
type probePacer struct{ period time.Duration }

func (probePacer) AckPayload() []byte { return nil }

// NotifyPingComplete runs in the goroutine that sends the probes, which holds no lock (probeNode in memberlist's
// state.go).
func (p probePacer) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {
	<-task.AfterAligned(p.period)
}
