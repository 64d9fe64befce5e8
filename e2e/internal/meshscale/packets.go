package meshscale

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// resendInterval is the time between two packets of a pair that has not passed one yet.
const resendInterval = 500 * time.Millisecond

// pair is a source and a destination mesh IP.
type pair struct{ from, to netip.Addr }

// pendingPairs is the set of pairs that no packet has passed between.
type pendingPairs struct {
	mu    sync.Mutex
	pairs map[pair]bool
	none  chan struct{} // closed when the set becomes empty
}

func (p *pendingPairs) has(key pair) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pairs[key]
}

func (p *pendingPairs) remove(key pair) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pairs[key] {
		if delete(p.pairs, key); len(p.pairs) == 0 {
			close(p.none)
		}
	}
}

// exchangePackets returns once a UDP packet has passed from each node's mesh IP to every other's. The underlay has no
// route to a mesh IP, so only the tunnel can deliver such a packet. Each call uses new sockets, so that late packets of
// an earlier call do not count.
func exchangePackets(ctx context.Context, nodes []*node) error {
	pending := &pendingPairs{pairs: map[pair]bool{}, none: make(chan struct{})}
	sockets := map[netip.AddrPort]*net.UDPConn{}
	for _, n := range nodes {
		var conn *net.UDPConn
		// The socket is not bound to the mesh IP, which may not exist yet. The routes select that IP as the source.
		if err := nsenter.Do(n.Netns, func() (err error) { conn, err = net.ListenUDP("udp4", nil); return err }); err != nil {
			return fmt.Errorf("open a socket on %s: %w", n.Name, err)
		}
		defer conn.Close()
		sockets[netip.AddrPortFrom(n.PodCIDR.Addr().Next(), conn.LocalAddr().(*net.UDPAddr).AddrPort().Port())] = conn
	}
	for from := range sockets {
		for to := range sockets {
			if from != to {
				pending.pairs[pair{from.Addr(), to.Addr()}] = true
			}
		}
	}
	for at, conn := range sockets {
		go receive(conn, at.Addr(), pending)
	}
	for {
		missing, example := 0, pair{}
		for from, conn := range sockets {
			for to := range sockets {
				if key := (pair{from.Addr(), to.Addr()}); pending.has(key) {
					missing, example = missing+1, key
					_, _ = conn.WriteToUDPAddrPort([]byte{0}, to) // fails while the mesh is not up
				}
			}
		}
		select {
		case <-pending.none:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%d pairs pass no packets, such as %s to %s: %w", missing, example.from, example.to, ctx.Err())
		case <-time.After(resendInterval):
		}
	}
}

// receive records the packets that arrive at a mesh IP, until conn is closed.
func receive(conn *net.UDPConn, at netip.Addr, pending *pendingPairs) {
	for buffer := make([]byte, 1); ; {
		_, from, err := conn.ReadFromUDPAddrPort(buffer)
		if err != nil {
			return
		}
		pending.remove(pair{from.Addr().Unmap(), at})
	}
}
