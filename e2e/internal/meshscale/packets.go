package meshscale

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	// resendInterval is the time between two packets of a pair that has not passed one yet.
	resendInterval = 250 * time.Millisecond
	// pairsPerNode limits how many destinations a node tries at once. wireguard-go queues each packet that waits for a
	// session in 64 KiB, so trying all pairs at once would slow down the convergence that is being measured.
	pairsPerNode = 2
)

// endpoint is a UDP socket on one node.
type endpoint struct {
	conn    *net.UDPConn
	address netip.AddrPort // at the node's mesh IP
	// arrived has a channel for each other node's mesh IP, which receives when a packet from that IP has arrived.
	arrived map[netip.Addr]chan struct{}
}

// exchangePackets returns once a UDP packet has passed from each node's mesh IP to every other's. The underlay has no
// route to a mesh IP, so only the tunnel can deliver such a packet. Each call uses new sockets, so that late packets of
// an earlier call do not count.
func exchangePackets(ctx context.Context, nodes []*node) error {
	var all []*endpoint
	for _, n := range nodes {
		e := &endpoint{arrived: map[netip.Addr]chan struct{}{}}
		// The socket is not bound to the mesh IP. The routes into the tunnel select that IP as the source.
		if err := nsenter.Do(n.Netns, func() (err error) { e.conn, err = net.ListenUDP("udp4", nil); return err }); err != nil {
			return fmt.Errorf("open a socket on %s: %w", n.Name, err)
		}
		defer e.conn.Close()
		e.address = netip.AddrPortFrom(n.meshIP(), e.conn.LocalAddr().(*net.UDPAddr).AddrPort().Port())
		for _, other := range nodes {
			e.arrived[other.meshIP()] = make(chan struct{}, 1)
		}
		go e.receive()
		all = append(all, e)
	}
	var senders errgroup.Group
	for i, from := range all {
		senders.Go(func() error {
			var pairs errgroup.Group
			pairs.SetLimit(pairsPerNode)
			for offset := 1; offset < len(all); offset++ {
				pairs.Go(func() error { return from.deliverTo(ctx, all[(i+offset)%len(all)]) })
			}
			return pairs.Wait()
		})
	}
	return senders.Wait()
}

// deliverTo sends packets until one has arrived.
func (e *endpoint) deliverTo(ctx context.Context, to *endpoint) error {
	for {
		_, _ = e.conn.WriteToUDPAddrPort([]byte{0}, to.address) // fails while the mesh is not up
		select {
		case <-to.arrived[e.address.Addr()]:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("send from %s to %s: %w", e.address.Addr(), to.address.Addr(), ctx.Err())
		case <-time.After(resendInterval):
		}
	}
}

// receive records the packets that arrive, until the socket is closed.
func (e *endpoint) receive() {
	for buffer := make([]byte, 1); ; {
		_, from, err := e.conn.ReadFromUDPAddrPort(buffer)
		if err != nil {
			return
		}
		select {
		case e.arrived[from.Addr().Unmap()] <- struct{}{}:
		default:
		}
	}
}
