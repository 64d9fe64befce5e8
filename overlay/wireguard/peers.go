package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// peerConfigs translates a step on peers; it reports whether the step is one.
func peerConfigs(step overlay.Step) ([]wgtypes.PeerConfig, bool, error) {
	switch s := step.(type) {
	case overlay.SetPeer:
		config := wgtypes.PeerConfig{
			PublicKey:                   wgtypes.Key(s.Key),
			PersistentKeepaliveInterval: s.Keepalive,
			AllowedIPs:                  ipNets(s.Allow),
		}
		if s.New {
			preshared := wgtypes.Key(s.Preshared)
			config.PresharedKey = &preshared
		}
		if s.Endpoint.IsValid() {
			config.Endpoint = net.UDPAddrFromAddrPort(s.Endpoint)
		}
		if s.Endpoint.IsValid() && s.Keepalive != nil && !s.New {
			return greet(config, *s.Keepalive), true, nil
		}
		return []wgtypes.PeerConfig{config}, true, nil
	case overlay.RemovePeer:
		return []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(s.Key), Remove: true}}, true, nil
	case overlay.DropAllowed:
		configs, err := drop(s.CIDRs)
		return configs, true, err
	}
	return nil, false, nil
}

// greet has a packet sent at once to where a peer is now: to begin keepalives sends one. Each end answers from the address, and to the
// one, that it was last heard by, so if the other spoke first, both would stay with the old ones for ever.
func greet(peer wgtypes.PeerConfig, keepalive time.Duration) []wgtypes.PeerConfig {
	off, on := time.Duration(0), max(keepalive, time.Second)
	peer.PersistentKeepaliveInterval = &off
	all := []wgtypes.PeerConfig{peer, {PublicKey: peer.PublicKey, PersistentKeepaliveInterval: &on}}
	if keepalive == 0 {
		all = append(all, wgtypes.PeerConfig{PublicKey: peer.PublicKey, PersistentKeepaliveInterval: &off})
	}
	return all
}

// drop takes allowed IPs from their peer without replacing the peer's whole list,
// which would open a window: a peer of no one claims them, and goes with them.
func drop(cidrs []netip.Prefix) ([]wgtypes.PeerConfig, error) {
	nobody, err := NewPrivateKey()
	if err != nil {
		return nil, err
	}
	key := wgtypes.Key(nobody.Public())
	return []wgtypes.PeerConfig{
		{PublicKey: key, AllowedIPs: ipNets(cidrs)},
		{PublicKey: key, Remove: true},
	}, nil
}

// setPeers configures all peers at once, or one by one if something in them is
// refused, so that one bad peer does not keep the others out.
func (l *lane) setPeers(ctx context.Context, peers []wgtypes.PeerConfig) error {
	err := l.configurePeers(ctx, peers)
	if err == nil {
		l.remember(peers)
		return nil
	}
	if unserved(err) || ctx.Err() != nil {
		return fmt.Errorf("set %d peers: %w", len(peers), err)
	}
	var failed error
	for i, p := range peers {
		if err := l.configure(ctx, wgtypes.Config{Peers: peers[i : i+1]}); err != nil {
			failed = errors.Join(failed, fmt.Errorf("set peer %s: %w", p.PublicKey, err))
			continue
		}
		l.remember(peers[i : i+1])
	}
	return failed
}

// configurePeers applies the entries in order, and never names a peer twice in one call. When wgctrl splits a large call into
// netlink messages, it drops the endpoint, keepalive and preshared key from all but a peer's first entry.
func (l *lane) configurePeers(ctx context.Context, peers []wgtypes.PeerConfig) error {
	for len(peers) > 0 {
		n := 0
		for seen := map[wgtypes.Key]bool{}; n < len(peers) && !seen[peers[n].PublicKey]; n++ {
			seen[peers[n].PublicKey] = true
		}
		if err := l.configure(ctx, wgtypes.Config{Peers: peers[:n]}); err != nil {
			return err
		}
		peers = peers[n:]
	}
	return nil
}

func (l *lane) remember(peers []wgtypes.PeerConfig) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range peers {
		key := claim.Key(p.PublicKey)
		switch {
		case p.Remove:
			delete(l.endpoints, key)
		case p.Endpoint != nil:
			l.endpoints[key] = addrPort(p.Endpoint)
		}
	}
}

// Peers returns the state of all peers of all lanes, by key.
func (d *Device) Peers(ctx context.Context) ([]overlay.PeerStatus, error) {
	var out []overlay.PeerStatus
	for i, l := range d.lanes {
		peers, err := l.peers(ctx)
		if err != nil {
			return nil, err
		}
		for _, p := range peers {
			status := overlay.PeerStatus{
				Lane:          i,
				Key:           claim.Key(p.PublicKey),
				AllowedIPs:    prefixes(p.AllowedIPs),
				LastHandshake: handshake(p.LastHandshakeTime),
				ReceivedBytes: p.ReceiveBytes,
				SentBytes:     p.TransmitBytes,
			}
			if p.Endpoint != nil {
				status.Endpoint = addrPort(p.Endpoint)
			}
			out = append(out, status)
		}
	}
	slices.SortFunc(out, func(a, b overlay.PeerStatus) int { return a.Key.Compare(b.Key) })
	return out, nil
}

// Print writes a line for each peer of each lane, with public keys alone.
func (d *Device) Print(ctx context.Context, w io.Writer) error {
	peers, err := d.Peers(ctx)
	for _, p := range peers {
		fmt.Fprintf(w, "lane %d peer %s at %s, allowed IPs %v, last handshake %s, received %d bytes, sent %d\n",
			p.Lane, p.Key, p.Endpoint, p.AllowedIPs, p.LastHandshake, p.ReceivedBytes, p.SentBytes)
	}
	return err
}

func (l *lane) peers(ctx context.Context) ([]wgtypes.Peer, error) {
	dev, err := l.control(ctx)
	if unserved(err) && l.mode == Kernel {
		return nil, nil // the agent has yet to create the device
	}
	if unserved(err) {
		return nil, ErrAbsent
	}
	if err != nil {
		return nil, fmt.Errorf("read peers of %s: %w", l.name, err)
	}
	return dev.Peers, nil
}

// handshake maps wireguard-go's "never", the epoch, to the zero time.
func handshake(t time.Time) time.Time {
	if t.Unix() <= 0 {
		return time.Time{}
	}
	return t
}
