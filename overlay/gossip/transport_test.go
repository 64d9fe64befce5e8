package gossip

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// faultyNetwork simulates partitions and packet loss between members.
type faultyNetwork struct {
	mu            sync.Mutex
	sideByAddress map[string]int
	lossRate      float64
}

// assignSide puts addresses on one side of a partition. Different sides cannot reach each other.
func (n *faultyNetwork) assignSide(side int, addresses ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, a := range addresses {
		n.sideByAddress[a] = side
	}
}

func (n *faultyNetwork) setLossRate(share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lossRate = share
}

func (n *faultyNetwork) isPartitioned(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sideByAddress[from] != n.sideByAddress[to]
}

func (n *faultyNetwork) shouldDrop() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return rand.Float64() < n.lossRate
}

// lossyTransport wraps a real transport, and applies the faults of a faultyNetwork.
type lossyTransport struct {
	memberlist.NodeAwareTransport
	network *faultyNetwork
	localIP string
}

func (t *lossyTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (t *lossyTransport) WriteToAddress(b []byte, addr memberlist.Address) (time.Time, error) {
	host, _, err := net.SplitHostPort(addr.Addr)
	if err != nil {
		return time.Time{}, err
	}
	if t.network.isPartitioned(t.localIP, host) || t.network.shouldDrop() {
		return time.Now(), nil
	}
	return t.NodeAwareTransport.WriteToAddress(b, addr)
}

func (t *lossyTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *lossyTransport) DialAddressTimeout(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	host, _, err := net.SplitHostPort(addr.Addr)
	if err != nil {
		return nil, err
	}
	if t.network.isPartitioned(t.localIP, host) {
		return nil, fmt.Errorf("dial %s: parted", addr.Addr)
	}
	return t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
}
