//go:build kernel

package wireguard_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/tuntest"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

const (
	loadPeerCount = 100
	loadDuration  = 10 * time.Second
	// maxResidentBytes allows for wireguard-go's heap limit plus the rest of the process.
	maxResidentBytes = 256<<20 + 64<<20
)

// TestWireGuardGoMemoryIsBoundedUnderLoad checks and logs wireguard-go's peak memory while 100 peers flood it with
// large echo requests.
func TestWireGuardGoMemoryIsBoundedUnderLoad(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.requireMode(wireguard.Userspace)
	n := l.addNode(overlay.IPv4)
	n.reconcile()
	t.Logf("no peer: %s", readMemoryUsage(t, n))
	server, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		t.Fatal(err)
	}
	peers := make([]*loadPeer, loadPeerCount)
	for i := range peers {
		peers[i] = l.newLoadPeer(i+1, server.PublicKey(), n.object.InternalIPs[0])
	}
	n.configureLoadPeers(server, peers)
	t.Logf("%d peers, idle: %s", loadPeerCount, readMemoryUsage(t, n))
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, p := range peers {
		all.Go(func() { p.send(ctx) })
		all.Go(func() { p.receive(ctx) })
	}
	answered, echoes := 0, int64(0)
	for end := time.Now().Add(loadDuration); ctx.Err() == nil && (time.Now().Before(end) || answered < loadPeerCount/2); time.Sleep(50 * time.Millisecond) {
		answered, echoes = countReplies(peers)
	}
	cancel()
	all.Wait()
	after := readMemoryUsage(t, n)
	t.Logf("%d peers under load, %d of them answered %d times: %s", loadPeerCount, answered, echoes, after)
	if answered < loadPeerCount/2 {
		t.Errorf("only %d of %d peers got a reply", answered, loadPeerCount)
	}
	if after.peak > maxResidentBytes {
		t.Errorf("got a peak of %d MiB, want at most %d", after.peak>>20, maxResidentBytes>>20)
	}
}

// countReplies returns how many peers have received an echo reply, and the total number of replies.
func countReplies(peers []*loadPeer) (answered int, echoes int64) {
	for _, p := range peers {
		n := p.echoReplies.Load()
		if echoes += n; n > 0 {
			answered++
		}
	}
	return answered, echoes
}

type memoryUsage struct{ current, peak int }

func (u memoryUsage) String() string {
	return fmt.Sprintf("%d MiB, at most %d MiB", u.current>>20, u.peak>>20)
}

func readMemoryUsage(t testing.TB, n *testNode) (r memoryUsage) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.process.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		field := strings.Fields(line)
		for name, into := range map[string]*int{"VmRSS:": &r.current, "VmHWM:": &r.peak} {
			if field[0] == name {
				kib, _ := strconv.Atoi(field[1])
				*into = kib << 10
			}
		}
	}
	return r
}

// loadPeer is an in-process wireguard-go device that sends load over the underlay.
type loadPeer struct {
	key         wgtypes.Key
	addr        netip.Addr
	tun         *tuntest.ChannelTUN
	echoReplies atomic.Int64
}

func loadPeerAddr(number int) netip.Addr { return netip.AddrFrom4([4]byte{10, 9, 1, byte(number)}) }

func (tn *testNetwork) newLoadPeer(number int, server wgtypes.Key, at netip.Addr) *loadPeer {
	tn.tb.Helper()
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		tn.tb.Fatal(err)
	}
	p := &loadPeer{key: key, addr: loadPeerAddr(number), tun: tuntest.NewChannelTUN()}
	dev := device.NewDevice(p.tun.TUN(), conn.NewDefaultBind(), device.NewLogger(device.LogLevelSilent, ""))
	tn.tb.Cleanup(dev.Close)
	tn.bridge.do(func() {
		err = dev.IpcSet(fmt.Sprintf("private_key=%x\npublic_key=%x\nendpoint=%s\nallowed_ip=0.0.0.0/0\n", key[:], server[:], netip.AddrPortFrom(at, 51820)))
		if err == nil {
			err = dev.Up()
		}
	})
	if err != nil {
		tn.tb.Fatal(err)
	}
	return p
}

// configureLoadPeers replaces the key and peers of the node's first device with those for the load test.
func (n *testNode) configureLoadPeers(key wgtypes.Key, crowd []*loadPeer) {
	tb := n.network.tb
	n.network.bridge.do(func() { addAddr(tb, "underlay", netip.MustParsePrefix("172.31.0.254/24")) })
	port := 51820
	config := wgtypes.Config{PrivateKey: &key, ListenPort: &port, ReplacePeers: true}
	for _, p := range crowd {
		config.Peers = append(config.Peers, wgtypes.PeerConfig{
			PublicKey:  p.key.PublicKey(),
			AllowedIPs: []net.IPNet{{IP: p.addr.AsSlice(), Mask: net.CIDRMask(32, 32)}},
		})
	}
	n.do(func() {
		addAddr(tb, n.devices[0], netip.MustParsePrefix("10.9.0.1/16"))
		linkUp(tb, n.devices[0])
		c, err := wgctrl.New()
		if err != nil {
			tb.Error(err)
			return
		}
		defer c.Close()
		if err := c.ConfigureDevice(n.devices[0], config); err != nil {
			tb.Errorf("give %s its peers: %v", n.devices[0], err)
		}
	})
}

func (p *loadPeer) send(ctx context.Context) {
	packet := echoRequest(p.addr, netip.MustParseAddr("10.9.0.1"))
	for {
		select {
		case p.tun.Outbound <- packet:
		case <-ctx.Done():
			return
		}
	}
}

func (p *loadPeer) receive(ctx context.Context) {
	for {
		select {
		case <-p.tun.Inbound:
			p.echoReplies.Add(1)
		case <-ctx.Done():
			return
		}
	}
}

// echoRequest returns an ICMP echo request that fills the tunnel's MTU.
func echoRequest(from, to netip.Addr) []byte {
	const head, whole = 20, 1420
	b := make([]byte, whole)
	b[0], b[8], b[9] = 0x45, 64, 1
	binary.BigEndian.PutUint16(b[2:], whole)
	copy(b[12:], from.AsSlice())
	copy(b[16:], to.AsSlice())
	binary.BigEndian.PutUint16(b[10:], checksum.Of(b[:head]))
	b[head] = 8
	binary.BigEndian.PutUint16(b[head+2:], checksum.Of(b[head:]))
	return b
}
