//go:build kernel

package nft

import (
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// addKubeProxyChains creates what a node has even without Kith: conntrack, and NAT chains for Services.
func (l *lab) others() {
	l.Helper()
	conn, table := l.foreign("others")
	forward := conn.AddChain(&nftables.Chain{Table: table, Name: "forward", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter})
	conn.AddRule(&nftables.Rule{Table: table, Chain: forward, Exprs: []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(expr.CtStateBitINVALID)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	conn.AddChain(&nftables.Chain{Table: table, Name: "to_service", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityNATDest})
	conn.AddChain(&nftables.Chain{Table: table, Name: "from_service", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource})
	must(l, "make what others have", conn.Flush())
}

// benchPath is the path between two pods of one node under one ruleset, with the timings measured on it.
type road struct {
	name   string
	lab    *lab
	packet held
	stream held
	took   map[string][]time.Duration
}

func newRoad(b *testing.B, name string, prepare func(*lab)) *road {
	l := newLab(b, shared())
	l.others()
	prepare(l)
	r := &road{name: name, lab: l, took: map[string][]time.Duration{}}
	f := l.between(l.pods[1].end, l.pods[0].end, 0, identity.UDP, 80)
	r.packet = l.hold(f, 20000)
	f.Protocol = identity.TCP
	r.stream = l.holdStream(f)
	return r
}

// listenTCP returns the descriptor of a listening TCP socket.
func (l *lab) listens(at end, address netip.AddrPort) int {
	l.Helper()
	fd := l.socket(at, unix.SOCK_STREAM, address)
	must(l, "listen", unix.Listen(fd, 100))
	return fd
}

// connectTCP opens a TCP connection, and returns both of its nonblocking sockets.
func (l *lab) holdStream(f flow) held {
	l.Helper()
	to := netip.AddrPortFrom(f.Destination, f.Port)
	listener := l.listens(f.to, to)
	defer unix.Close(listener)
	h := held{flow: f, client: l.socket(f.from, unix.SOCK_STREAM, netip.AddrPortFrom(f.Source, 0))}
	must(l, "connect", unix.Connect(h.client, addressOf(to)))
	var err error
	h.server, _, err = unix.Accept(listener)
	must(l, "accept", err)
	for _, fd := range []int{h.client, h.server} {
		must(l, "unblock", unix.SetNonblock(fd, true))
		l.Cleanup(func() { unix.Close(fd) })
	}
	return h
}

// timeHandshake returns the CPU time of one TCP handshake.
func (r *road) connects(b *testing.B) time.Duration {
	const n = 30
	f := r.stream.flow
	f.Port = 90
	to := netip.AddrPortFrom(f.Destination, f.Port)
	listener := r.lab.listens(f.to, to)
	defer unix.Close(listener)
	var clients []int
	for range n {
		fd := r.lab.socket(f.from, unix.SOCK_STREAM, netip.AddrPortFrom(f.Source, 0))
		must(b, "end by a reset", unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
		defer unix.Close(fd)
		clients = append(clients, fd)
	}
	return threadTook(b, func() {
		for _, fd := range clients {
			must(b, "connect", unix.Connect(fd, addressOf(to)))
		}
	}) / n
}

// timeRoundTrip returns the CPU time of one UDP packet and its reply.
func (r *road) echoes(b *testing.B) time.Duration {
	const n = 50
	word := make([]byte, 64)
	pass := func(from, to int) {
		if _, err := unix.Write(from, word); err != nil {
			b.Fatal(err)
		}
		for {
			if _, err := unix.Read(to, word); err == nil {
				return
			} else if err != unix.EAGAIN {
				b.Fatal(err)
			}
		}
	}
	return threadTook(b, func() {
		for range n {
			pass(r.packet.client, r.packet.server)
			pass(r.packet.server, r.packet.client)
		}
	}) / n
}

// timeBulkTransfer returns the CPU time of sending 16 MiB over TCP.
func (r *road) streams(b *testing.B) time.Duration {
	const size = 16 << 20
	chunk := make([]byte, 128<<10)
	return threadTook(b, func() {
		for sent, got := 0, 0; got < size; {
			if n, err := unix.Write(r.stream.client, chunk[:min(len(chunk), size-sent)]); err == nil {
				sent += n
			} else if err != unix.EAGAIN {
				b.Fatal(err)
			}
			for {
				n, err := unix.Read(r.stream.server, chunk)
				if err != nil {
					break
				}
				if got += n; got == size {
					return
				}
			}
		}
	})
}

func threadTook(b *testing.B, do func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	start := threadTime(b)
	do()
	return threadTime(b) - start
}

// BenchmarkWay compares, in alternating turns, the CPU time between two pods of a node: without Kith, with pods that no
// policy isolates, with two isolated pods, and with those two and no fast path. KITH_TABLE names a file with another
// table to compare, such as the one that an older agent left (nft list table inet kith).
func BenchmarkWay(b *testing.B) {
	isolated := func(l *lab) {
		ports := []policy.Port{port(identity.UDP, 80), port(identity.TCP, 80), port(identity.TCP, 90)}
		l.under(isolates("pod0", policy.Ingress, only("pod1", ports...)), isolates("pod1", policy.Egress, only("pod0", ports...)))
	}
	roads := []*road{
		newRoad(b, "none", func(*lab) {}), newRoad(b, "free", func(l *lab) { l.under() }), newRoad(b, "isolated", isolated),
		newRoad(b, "evaluated", func(l *lab) {
			l.perPacket = true
			isolated(l)
		}),
	}
	if file := os.Getenv("KITH_TABLE"); file != "" {
		text, err := os.ReadFile(file)
		must(b, "read the other table", err)
		roads = append(roads, newRoad(b, "other", func(l *lab) { nftTool(b, l.router.ns, string(text), "-f", "-") }))
	}
	measures := map[string]func(*road, *testing.B) time.Duration{"echo": (*road).echoes, "stream": (*road).streams, "connect": (*road).connects}
	for b.Loop() {
		for _, r := range roads {
			for name, measure := range measures {
				r.took[name] = append(r.took[name], measure(r, b))
			}
		}
	}
	// Other load on the machine only adds time, so the lower quartile is the least disturbed.
	quartile := func(ds []time.Duration) float64 {
		slices.Sort(ds)
		return float64(ds[len(ds)/4])
	}
	for name := range measures {
		none := quartile(roads[0].took[name])
		for _, r := range roads[1:] {
			b.ReportMetric(quartile(r.took[name])/none, r.name+"-"+name+"-ratio")
		}
	}
	b.ReportMetric(quartile(roads[0].took["echo"]), "ns/echo-without")
}
