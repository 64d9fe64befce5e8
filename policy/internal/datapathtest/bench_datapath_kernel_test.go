//go:build kernel

package datapathtest

import (
	"flag"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

var otherTable = flag.String("table", os.Getenv("KITH_TABLE"), "`file` with another nftables table for BenchmarkSameNode to compare")

// addKubeProxyChains simulates kube-proxy, to give the benchmark a realistic baseline: it adds a rule that uses
// conntrack, and empty NAT chains.
func (l *lab) addKubeProxyChains() {
	l.Helper()
	conn, table := l.addForeignTable("others")
	forward := conn.AddChain(&nftables.Chain{Table: table, Name: "forward", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter})
	conn.AddRule(&nftables.Rule{Table: table, Chain: forward, Exprs: []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(expr.CtStateBitINVALID)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	conn.AddChain(&nftables.Chain{Table: table, Name: "to_service", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityNATDest})
	conn.AddChain(&nftables.Chain{Table: table, Name: "from_service", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource})
	must(l, "add kube-proxy's chains", conn.Flush())
}

// subscribeToConntrack returns a socket that receives the conntrack events to which the agent subscribes.
func (l *lab) subscribeToConntrack() (fd int) {
	l.Helper()
	var err error
	kithtest.InNamespace(l, l.router.ns, func() {
		fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	})
	must(l, "open a netlink socket", err)
	l.Cleanup(func() { unix.Close(fd) })
	const groups = 1<<(unix.NFNLGRP_CONNTRACK_NEW-1) | 1<<(unix.NFNLGRP_CONNTRACK_DESTROY-1)
	must(l, "subscribe to conntrack events", unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}))
	return fd
}

// discardMessages empties a socket's receive buffer, and returns the number of messages in it.
func discardMessages(fd int) (n int) {
	for {
		if _, _, err := unix.Recvfrom(fd, make([]byte, 1), unix.MSG_DONTWAIT); err == nil {
			n++
		} else if err != unix.ENOBUFS && err != unix.EINTR {
			return n
		}
	}
}

// benchPath is one configuration to benchmark: connections between two pods of a node under one ruleset, and the
// timings measured on those connections.
type benchPath struct {
	name    string
	lab     *lab
	udpConn socketPair
	tcpConn socketPair
	timings map[string][]time.Duration
}

func newBenchPath(b *testing.B, name string, prepare func(*lab)) *benchPath {
	l := newLab(b)
	l.addKubeProxyChains()
	prepare(l)
	r := &benchPath{name: name, lab: l, timings: map[string][]time.Duration{}}
	f := l.newFlow(l.pods[1].endpoint, l.pods[0].endpoint, 0, identity.UDP, 80)
	r.udpConn = l.connectUDP(f, 20000)
	f.Protocol = identity.TCP
	r.tcpConn = l.connectTCP(f)
	return r
}

// listenTCP returns the descriptor of a listening TCP socket.
func (l *lab) listenTCP(at endpoint, address netip.AddrPort) int {
	l.Helper()
	fd := l.bindSocket(at, unix.SOCK_STREAM, address)
	must(l, "listen", unix.Listen(fd, 100))
	return fd
}

// connectTCP opens a TCP connection, and returns both of its nonblocking sockets.
func (l *lab) connectTCP(f testFlow) socketPair {
	l.Helper()
	to := netip.AddrPortFrom(f.Destination, f.Port)
	listener := l.listenTCP(f.to, to)
	defer unix.Close(listener)
	h := socketPair{testFlow: f, client: l.bindSocket(f.from, unix.SOCK_STREAM, netip.AddrPortFrom(f.Source, 0))}
	must(l, "connect", unix.Connect(h.client, toSockaddr(to)))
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
func (p *benchPath) timeHandshake(b *testing.B) time.Duration {
	const n = 30
	f := p.tcpConn.testFlow
	f.Port = 90
	to := netip.AddrPortFrom(f.Destination, f.Port)
	listener := p.lab.listenTCP(f.to, to)
	defer unix.Close(listener)
	var clients []int
	for range n {
		fd := p.lab.bindSocket(f.from, unix.SOCK_STREAM, netip.AddrPortFrom(f.Source, 0))
		must(b, "set SO_LINGER", unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
		defer unix.Close(fd)
		clients = append(clients, fd)
	}
	return measureCPUTime(b, func() {
		for _, fd := range clients {
			must(b, "connect", unix.Connect(fd, toSockaddr(to)))
		}
	}) / n
}

// timeRoundTrip returns the CPU time of one UDP packet and its reply.
func (p *benchPath) timeRoundTrip(b *testing.B) time.Duration {
	const n = 50
	marker := make([]byte, 64)
	pass := func(from, to int) {
		if _, err := unix.Write(from, marker); err != nil {
			b.Fatal(err)
		}
		for {
			if _, err := unix.Read(to, marker); err == nil {
				return
			} else if err != unix.EAGAIN {
				b.Fatal(err)
			}
		}
	}
	return measureCPUTime(b, func() {
		for range n {
			pass(p.udpConn.client, p.udpConn.server)
			pass(p.udpConn.server, p.udpConn.client)
		}
	}) / n
}

// timeBulkTransfer returns the CPU time of sending 16 MiB over TCP.
func (p *benchPath) timeBulkTransfer(b *testing.B) time.Duration {
	const size = 16 << 20
	chunk := make([]byte, 128<<10)
	return measureCPUTime(b, func() {
		for sent, got := 0, 0; got < size; {
			if n, err := unix.Write(p.tcpConn.client, chunk[:min(len(chunk), size-sent)]); err == nil {
				sent += n
			} else if err != unix.EAGAIN {
				b.Fatal(err)
			}
			for {
				n, err := unix.Read(p.tcpConn.server, chunk)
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

func measureCPUTime(b *testing.B, do func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	start := threadCPUTime(b)
	do()
	return threadCPUTime(b) - start
}

// BenchmarkSameNode compares the CPU cost of traffic between two pods of a node in five configurations, measured
// alternately: without Kith, with no isolating policy, and with both pods isolated: as is, with the conntrack events
// that flow records need, and with the fast path off. -table optionally names a file with another table to compare,
// such as the output of "nft list table inet kith" from another version.
func BenchmarkSameNode(b *testing.B) {
	isolated := func(l *lab) {
		ports := []policy.Port{singlePort(identity.UDP, 80), singlePort(identity.TCP, 80), singlePort(identity.TCP, 90)}
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowPod("pod1", ports...)), isolatingPolicy("pod1", policy.Egress, allowPod("pod0", ports...)))
	}
	var events int
	paths := []*benchPath{
		newBenchPath(b, "none", func(*lab) {}), newBenchPath(b, "free", func(l *lab) { l.enforcePolicies() }), newBenchPath(b, "isolated", isolated),
		newBenchPath(b, "recorded", func(l *lab) {
			events = l.subscribeToConntrack()
			isolated(l)
		}),
		newBenchPath(b, "evaluated", func(l *lab) {
			l.fastPathOff = true
			isolated(l)
		}),
	}
	if file := *otherTable; file != "" {
		text, err := os.ReadFile(file)
		must(b, "read the other table", err)
		paths = append(paths, newBenchPath(b, "other", func(l *lab) { nfttest.RunNft(b, l.router.ns, string(text), "-f", "-") }))
	}
	measures := map[string]func(*benchPath, *testing.B) time.Duration{"echo": (*benchPath).timeRoundTrip, "stream": (*benchPath).timeBulkTransfer, "connect": (*benchPath).timeHandshake}
	for b.Loop() {
		for _, r := range paths {
			for name, measure := range measures {
				r.timings[name] = append(r.timings[name], measure(r, b))
			}
		}
		if discardMessages(events) == 0 {
			b.Fatal("got no conntrack events, want one for each connection")
		}
	}
	// Use the lower quartile: other load on the machine can only add time, so the faster samples are the least
	// disturbed.
	quartile := func(ds []time.Duration) float64 {
		slices.Sort(ds)
		return float64(ds[len(ds)/4])
	}
	for name := range measures {
		none := quartile(paths[0].timings[name])
		for _, r := range paths[1:] {
			b.ReportMetric(quartile(r.timings[name])/none, r.name+"-"+name+"-ratio")
		}
	}
	b.ReportMetric(quartile(paths[0].timings["echo"]), "ns/echo-without")
}
