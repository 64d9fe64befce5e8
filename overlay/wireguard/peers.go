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

// peerConfigs converts a step to wgctrl peer configurations, and reports whether it is a peer step.
func peerConfigs(step overlay.Step) ([]wgtypes.PeerConfig, bool, error) {
	switch s := step.(type) {
	case overlay.SetPeer:
		config := wgtypes.PeerConfig{
			PublicKey:                   wgtypes.Key(s.Key),
			PersistentKeepaliveInterval: s.Keepalive,
			AllowedIPs:                  toIPNets(s.AddAllowedIPs),
		}
		if s.New {
			preshared := wgtypes.Key(s.PresharedKey)
			config.PresharedKey = &preshared
		}
		if s.Endpoint.IsValid() {
			config.Endpoint = net.UDPAddrFromAddrPort(s.Endpoint)
		}
		if s.Endpoint.IsValid() && s.Keepalive != nil && !s.New {
			return withImmediateKeepalive(config, *s.Keepalive), true, nil
		}
		return []wgtypes.PeerConfig{config}, true, nil
	case overlay.RemovePeer:
		return []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(s.Key), Remove: true}}, true, nil
	case overlay.RemoveAllowedIPs:
		configs, err := dropAllowedIPs(s.CIDRs)
		return configs, true, err
	}
	return nil, false, nil
}

// withImmediateKeepalive returns configurations that update peer and turn its keepalive off and on, which makes
// WireGuard send a packet to the new endpoint at once. This node must send first, because WireGuard roams to the source
// of the last received packet. If the peer sent first, both nodes would keep using the old addresses.
func withImmediateKeepalive(peer wgtypes.PeerConfig, keepalive time.Duration) []wgtypes.PeerConfig {
	off, on := time.Duration(0), max(keepalive, time.Second)
	peer.PersistentKeepaliveInterval = &off
	all := []wgtypes.PeerConfig{peer, {PublicKey: peer.PublicKey, PersistentKeepaliveInterval: &on}}
	if keepalive == 0 {
		all = append(all, wgtypes.PeerConfig{PublicKey: peer.PublicKey, PersistentKeepaliveInterval: &off})
	}
	return all
}

// dropAllowedIPs returns configurations that move cidrs to a temporary peer and then remove it. Replacing the real
// peer's whole list instead would briefly drop the traffic for its other allowed IPs.
func dropAllowedIPs(cidrs []netip.Prefix) ([]wgtypes.PeerConfig, error) {
	temporary, err := NewPrivateKey()
	if err != nil {
		return nil, err
	}
	key := wgtypes.Key(temporary.Public())
	return []wgtypes.PeerConfig{
		{PublicKey: key, AllowedIPs: toIPNets(cidrs)},
		{PublicKey: key, Remove: true},
	}, nil
}

// setPeers configures all peers in bulk. If that is rejected, it retries them one by one, so that one bad peer does not
// block the others.
func (l *lane) setPeers(ctx context.Context, peers []wgtypes.PeerConfig) error {
	err := l.configurePeers(ctx, peers)
	if err == nil {
		l.recordEndpoints(peers)
		return nil
	}
	if isNotServed(err) || ctx.Err() != nil {
		return fmt.Errorf("set %d peers: %w", len(peers), err)
	}
	var failed error
	for i, p := range peers {
		if err := l.configure(ctx, wgtypes.Config{Peers: peers[i : i+1]}); err != nil {
			failed = errors.Join(failed, fmt.Errorf("set peer %s: %w", p.PublicKey, err))
			continue
		}
		l.recordEndpoints(peers[i : i+1])
	}
	return failed
}

// configurePeers applies the entries in order, in batches that never contain a peer twice. This works around wgctrl:
// when it splits a large call into netlink messages, it drops the endpoint, keepalive and preshared key from all but a
// peer's first entry.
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

func (l *lane) recordEndpoints(peers []wgtypes.PeerConfig) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range peers {
		key := claim.Key(p.PublicKey)
		switch {
		case p.Remove:
			delete(l.configuredEndpoints, key)
		case p.Endpoint != nil:
			l.configuredEndpoints[key] = toAddrPort(p.Endpoint)
		}
	}
}

// Peers returns the status of all peers on both devices, sorted by public key.
func (d *Device) Peers(ctx context.Context) ([]overlay.PeerStatus, error) {
	out := slices.Grow([]overlay.PeerStatus(nil), int(d.peerCount.Load()))
	for i, l := range d.lanes {
		err := l.readPeers(ctx, func(p devicePeer) {
			p.Lane = i
			out = append(out, p.PeerStatus)
		})
		if err != nil {
			return nil, err
		}
	}
	d.peerCount.Store(int32(len(out)))
	slices.SortFunc(out, func(a, b overlay.PeerStatus) int { return a.Key.Compare(b.Key) })
	return out, nil
}

// Print writes one line per peer and WireGuard device to w. It includes no private or preshared keys.
func (d *Device) Print(ctx context.Context, w io.Writer) error {
	peers, err := d.Peers(ctx)
	for _, p := range peers {
		fmt.Fprintf(w, "lane %d peer %s at %s, allowed IPs %v, last handshake %s, received %d bytes, sent %d\n",
			p.Lane, p.Key, p.Endpoint, p.AllowedIPs, p.LastHandshake, p.ReceivedBytes, p.SentBytes)
	}
	return err
}

func (l *lane) readPeers(ctx context.Context, visit func(devicePeer)) error {
	_, err := l.readConfig(ctx, visit)
	switch {
	case isNotServed(err) && l.mode == Kernel:
		return nil // the agent has not created the device yet
	case isNotServed(err):
		return errNotServed
	case err != nil:
		return fmt.Errorf("read peers of %s: %w", l.name, err)
	}
	return nil
}
