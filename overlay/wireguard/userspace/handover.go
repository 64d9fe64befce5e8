package userspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/device"
)

const (
	// handoverDir holds the sockets over which one process hands a device to the next. It is a subdirectory because
	// WireGuard's tools treat every socket in controlDir as a device.
	handoverDir = controlDir + "/handover"
	// electionRetryDelay is the wait before reconnecting to a process that has taken the lock but is not listening on
	// its socket yet.
	electionRetryDelay = 20 * time.Millisecond
	// sendTimeout limits sending the configuration to a standby process, so that a stalled standby cannot delay the
	// exit of the active process.
	sendTimeout = 2 * time.Second
	// endOfConfig is the empty line that ends a UAPI message. A configuration without it was truncated.
	endOfConfig = "\n\n"
)

// deviceLock is the exclusive right to serve one device. Standby processes connect to its socket and block. When the
// lock is released, they receive the device's configuration in WireGuard's UAPI text format, or only EOF if the holder
// crashed. The protocol must stay compatible, because different Kith versions use it with each other during an upgrade.
type deviceLock struct {
	lock      *os.File
	listener  *net.UnixListener
	accepting sync.WaitGroup
	standbys  []net.Conn
}

// acquireLock waits until no other process serves the device. It also returns the configuration that the previous
// process handed over, if any.
func acquireLock(ctx context.Context, name string, log *slog.Logger) (*deviceLock, string, error) {
	if err := os.MkdirAll(handoverDir, 0o700); err != nil {
		return nil, "", err
	}
	socket := filepath.Join(handoverDir, name+".sock")
	lock, err := os.OpenFile(filepath.Join(handoverDir, name+".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, "", err
	}
	config, err := waitForLock(ctx, lock, socket, log.With("device", name))
	l := &deviceLock{lock: lock}
	if err == nil {
		l.listener, err = listenUnix(socket)
	}
	if err != nil {
		return nil, "", errors.Join(err, lock.Close())
	}
	l.accepting.Go(func() {
		for c, err := l.listener.Accept(); err == nil; c, err = l.listener.Accept() {
			l.standbys = append(l.standbys, c)
		}
	})
	return l, config, nil
}

// waitForLock blocks until it has taken the lock, and returns the configuration received from the previous lock holder,
// if any.
func waitForLock(ctx context.Context, lock *os.File, socket string, log *slog.Logger) (config string, err error) {
	for ctx.Err() == nil {
		if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
			return config, err
		}
		active, err := net.Dial("unix", socket)
		if err != nil {
			time.Sleep(electionRetryDelay)
			continue
		}
		log.Info("standing by: another kith-wireguard process serves the device")
		config = receiveConfig(ctx, active)
	}
	return "", ctx.Err()
}

func receiveConfig(ctx context.Context, active net.Conn) string {
	defer active.Close()
	defer context.AfterFunc(ctx, func() { active.Close() })()
	text, err := io.ReadAll(active)
	if err != nil || !strings.HasSuffix(string(text), endOfConfig) {
		return ""
	}
	return string(text)
}

// release releases the lock and sends config to the standbys. The device must be closed already.
func (l *deviceLock) release(config string) {
	l.listener.Close()
	l.accepting.Wait()
	l.lock.Close()
	var sending sync.WaitGroup
	for _, c := range l.standbys {
		sending.Go(func() {
			defer c.Close()
			// The write fails if the standby has exited since it connected.
			_ = c.SetWriteDeadline(time.Now().Add(sendTimeout))
			_, _ = io.WriteString(c, config)
		})
	}
	sending.Wait()
}

// exportConfig returns a device's configuration in UAPI format, including its private key, without the read-only
// statistics.
func exportConfig(dev *device.Device) (string, error) {
	state, err := dev.IpcGet()
	if err != nil {
		return "", fmt.Errorf("export configuration: %w", err)
	}
	var config strings.Builder
	for line := range strings.Lines(state) {
		switch key, _, _ := strings.Cut(line, "="); key {
		case "last_handshake_time_sec", "last_handshake_time_nsec", "tx_bytes", "rx_bytes":
		default:
			config.WriteString(line)
		}
	}
	return config.String() + "\n", nil
}

// restoreConfig applies an exported configuration and starts a handshake with every peer. The handshake is needed
// because sessions are not handed over, and a peer would otherwise keep sending on its old session for at least 15
// seconds.
func restoreConfig(dev *device.Device, config string) error {
	if err := errors.Join(dev.IpcSet(config), dev.Up()); err != nil {
		return err
	}
	for line := range strings.Lines(config) {
		var key device.NoisePublicKey
		if text, ok := strings.CutPrefix(line, "public_key="); !ok || key.FromHex(strings.TrimSpace(text)) != nil {
			continue
		}
		if peer := dev.LookupPeer(key); peer != nil {
			peer.SendKeepalive()
		}
	}
	return nil
}
