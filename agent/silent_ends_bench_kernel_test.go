//go:build kernel

package agent

import (
	"io"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/policy/reset"
)

// BenchmarkResetSilentEnds measures the CPU time of the whole process for ends that never answer, until the sender has
// given up on them. Each end has a peer with its own IP and port.
func BenchmarkResetSilentEnds(b *testing.B) {
	l := newResetLab(b)
	// The near pod answers no probe, because its own table drops packets from 198.18.0.0/16.
	l.addForeignChain(&tunnelNode{testNetns: l.near.pod}, nftables.ChainTypeFilter, -400,
		&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 2, DestRegister: 1},
		&expr.Cmp{Register: 1, Data: []byte{198, 18}}, &expr.Verdict{Kind: expr.VerdictDrop})
	b.Run("TenTimesAsMany", func(b *testing.B) {
		var few, many time.Duration
		for b.Loop() {
			few += l.probeSilentEnds(1_000, func() {})
			many += l.probeSilentEnds(10_000, func() {})
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(few.Seconds()*1000/float64(b.N), "baseline-ms")
		b.ReportMetric(float64(many)/float64(few), "ratio")
		if many > 12*few {
			b.Errorf("got %v for 10,000 ends and %v for 1,000, want at most 12 times as much", many, few)
		}
	})
	// The ratio compares the CPU time of short segments on another connection, with and without 1,000 silent ends.
	b.Run("UnrelatedSegments", func(b *testing.B) {
		exchange := l.shortSegmentExchange()
		var without, with time.Duration
		for b.Loop() {
			without += exchange()
			l.probeSilentEnds(1_000, func() { with += exchange() + exchange() })
			without += exchange()
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(without.Seconds()*1000/float64(b.N), "baseline-ms")
		b.ReportMetric(float64(with)/float64(without), "ratio")
	})
}

// probeSilentEnds returns the CPU time from queuing ends until the near node closes its packet socket. It calls meanwhile
// once each end has had a probe. The ends are in the near pod.
func (l resetLab) probeSilentEnds(count int, meanwhile func()) time.Duration {
	var ends []reset.End
	for i := range count {
		remote := netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), uint16(20000+i))
		ends = append(ends, reset.End{Socket: reset.Socket{Local: netip.AddrPortFrom(l.near.attachment.Addresses[0], echoPort), Remote: remote}})
	}
	runtime.GC()
	start := ownCPUTime()
	l.near.sender.Reset(reset.PolicyDenied, ends)
	time.Sleep(3 * time.Second)
	meanwhile()
	if !l.hasPacketSocket(l.near) {
		l.Fatal("the sender has stopped early, so the ends are not silent")
	}
	for l.hasPacketSocket(l.near) {
		time.Sleep(time.Second)
	}
	return ownCPUTime() - start
}

func (l resetLab) hasPacketSocket(n *resetNode) bool {
	var table []byte
	mustDo(l, "list the packet sockets", n.do(func() (err error) {
		table, err = os.ReadFile("/proc/thread-self/net/packet")
		return err
	}))
	return strings.Count(string(table), "\n") > 1
}

// shortSegmentExchange returns a function that sends 100,000 bytes one by one from the near pod to its node, and returns
// the CPU time.
func (l resetLab) shortSegmentExchange() func() time.Duration {
	client, server := l.connect(l.near.pod, l.near.testNetns, underlayAddrs(1)[0], 0)
	mustDo(l, "clear the deadline", client.SetDeadline(time.Time{}))
	return func() time.Duration {
		start, data := ownCPUTime(), []byte{1}
		for range 100_000 {
			_, err := client.Write(data)
			mustDo(l, "write", err)
			_, err = io.ReadFull(server, data)
			mustDo(l, "read", err)
		}
		return ownCPUTime() - start
	}
}
