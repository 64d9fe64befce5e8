package wireguard

import (
	"bufio"
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// deviceConfig is a WireGuard device's configuration without its peers.
type deviceConfig struct {
	// publicKey returns the zero key if the device has none. It is a function, because wireguard-go reports only the
	// private key, and a poll of the peers does not need the scalar multiplication.
	publicKey  func() claim.Key
	listenPort uint16
}

func noKey() claim.Key { return claim.Key{} }

// devicePeer is a peer as a WireGuard device reports it. Its Lane is not set.
type devicePeer struct {
	overlay.PeerStatus
	keepalive time.Duration
	preshared overlay.PresharedKey
}

// readConfig returns the device's WireGuard configuration, and calls visit with each peer.
func (l *lane) readConfig(ctx context.Context, visit func(devicePeer)) (deviceConfig, error) {
	if l.mode == Userspace {
		return l.readUserspaceConfig(ctx, visit)
	}
	var dev *wgtypes.Device
	err := l.callWithTimeout(ctx, func() (err error) {
		dev, err = l.wgClient.Device(l.name)
		return err
	})
	if err != nil {
		return deviceConfig{}, err
	}
	for _, p := range dev.Peers {
		peer := devicePeer{keepalive: p.PersistentKeepaliveInterval, preshared: overlay.PresharedKey(p.PresharedKey), PeerStatus: overlay.PeerStatus{
			Key: claim.Key(p.PublicKey), AllowedIPs: toPrefixes(p.AllowedIPs), LastHandshake: normalizeHandshakeTime(p.LastHandshakeTime),
			ReceivedBytes: p.ReceiveBytes, SentBytes: p.TransmitBytes,
		}}
		if p.Endpoint != nil {
			peer.Endpoint = toAddrPort(p.Endpoint)
		}
		visit(peer)
	}
	config := deviceConfig{publicKey: noKey, listenPort: uint16(dev.ListenPort)}
	if dev.PrivateKey != (wgtypes.Key{}) {
		config.publicKey = func() claim.Key { return claim.Key(dev.PublicKey) }
	}
	return config, nil
}

// readUserspaceConfig reads wireguard-go's control socket. It does not use wgctrl, whose parser allocates more than a
// kilobyte for each peer, because the peers are polled.
func (l *lane) readUserspaceConfig(ctx context.Context, visit func(devicePeer)) (config deviceConfig, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", filepath.Join(controlDir, l.name+".sock"))
	if err != nil {
		return config, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err = io.WriteString(conn, "get=1\n\n"); err == nil {
		config, err = parseConfig(conn, visit)
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("device %s does not respond: %w", l.name, ctx.Err())
	}
	return config, err
}

// configParser holds the state of parseConfig.
type configParser struct {
	config deviceConfig
	// peer is the peer that the current lines describe, if inPeer is set.
	peer   devicePeer
	inPeer bool
	visit  func(devicePeer)
	// the two parts of the peer's last handshake time
	seconds, nanoseconds int64
}

// parseConfig parses the response to a "get" operation of WireGuard's cross-platform userspace interface. The response
// has one KEY=VALUE per line, and ends with an empty line. Errors contain no values, because those include keys.
func parseConfig(r io.Reader, visit func(devicePeer)) (deviceConfig, error) {
	const bufferSize = 8 << 10
	p, lines := configParser{config: deviceConfig{publicKey: noKey}, visit: visit}, bufio.NewReaderSize(r, bufferSize)
	for {
		line, err := lines.ReadSlice('\n')
		if err != nil {
			return deviceConfig{}, fmt.Errorf("read the control socket: %w", err)
		}
		if len(line) == 1 {
			p.endPeer()
			return p.config, nil
		}
		key, value, _ := bytes.Cut(line[:len(line)-1], []byte("="))
		if string(key) == "errno" && string(value) != "0" {
			return deviceConfig{}, fmt.Errorf("wireguard-go reports error %s", string(value))
		}
		if p.set(key, value) != nil {
			return deviceConfig{}, fmt.Errorf("wireguard-go reports an invalid %s", string(key))
		}
	}
}

// set stores one value. It ignores unknown keys.
func (p *configParser) set(key, value []byte) (err error) {
	var number int64
	switch string(key) {
	case "private_key":
		var private wgtypes.Key
		if err = decodeHexKey(private[:], value); private != (wgtypes.Key{}) {
			p.config.publicKey = func() claim.Key { return claim.Key(private.PublicKey()) }
		}
	case "listen_port":
		number, err = strconv.ParseInt(string(value), 10, 32)
		p.config.listenPort = uint16(number)
	case "public_key":
		p.endPeer()
		p.inPeer, err = true, decodeHexKey(p.peer.Key[:], value)
	case "preshared_key":
		err = decodeHexKey(p.peer.preshared[:], value)
	case "endpoint":
		var endpoint netip.AddrPort
		endpoint, err = netip.ParseAddrPort(string(value))
		p.peer.Endpoint = netip.AddrPortFrom(endpoint.Addr().Unmap(), endpoint.Port())
	case "last_handshake_time_sec":
		p.seconds, err = strconv.ParseInt(string(value), 10, 64)
	case "last_handshake_time_nsec":
		p.nanoseconds, err = strconv.ParseInt(string(value), 10, 64)
	case "tx_bytes":
		p.peer.SentBytes, err = strconv.ParseInt(string(value), 10, 64)
	case "rx_bytes":
		p.peer.ReceivedBytes, err = strconv.ParseInt(string(value), 10, 64)
	case "persistent_keepalive_interval":
		number, err = strconv.ParseInt(string(value), 10, 32)
		p.peer.keepalive = time.Duration(number) * time.Second
	case "allowed_ip":
		var cidr netip.Prefix
		cidr, err = netip.ParsePrefix(string(value))
		p.peer.AllowedIPs = append(p.peer.AllowedIPs, cidr.Masked())
	}
	return err
}

func (p *configParser) endPeer() {
	if p.inPeer {
		p.peer.LastHandshake = normalizeHandshakeTime(time.Unix(p.seconds, p.nanoseconds))
		p.visit(p.peer)
	}
	*p = configParser{config: p.config, visit: p.visit}
}

func decodeHexKey(key, text []byte) error {
	if len(text) != hex.EncodedLen(len(key)) {
		return errors.New("wrong key length")
	}
	_, err := hex.Decode(key, text)
	return err
}

// normalizeHandshakeTime maps the Unix epoch, which WireGuard reports for "never", to the zero time.
func normalizeHandshakeTime(t time.Time) time.Time {
	if t.Unix() <= 0 {
		return time.Time{}
	}
	return t
}
