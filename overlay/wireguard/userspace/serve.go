// Package userspace runs wireguard-go on TUN devices, for kernels without WireGuard.
//
// Its only input is the device names. Keys and peers are configured through wireguard-go's control sockets,
// /var/run/wireguard/NAME.sock.
//
// Invariants:
//   - A TUN device outlives the process. Its addresses and routes stay, packets sent to it are dropped, and the next
//     process takes it over.
//   - The control socket listens before the device gets a carrier, so a client that sees the carrier can configure the
//     device.
//   - If several processes run on a node, one serves a device and the others stand by. A terminated process hands over
//     its keys and peers, so the tunnel continues without the agent.
//   - A deleted device is recreated.
//   - If a device cannot be served, the reason is written to NAME.problem next to its control socket. The agent has no
//     other way to learn it.
//   - ICMP errors about the path MTU cause neither fragmentation nor loss of tunnel packets.
//
// Out of scope: deciding the configuration. Keys and peers are never written to disk, and are lost in a crash or when
// there is no standby.
package userspace

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"

	"github.com/kithnet/kith/internal/task"
)

// retryDelay is the wait after a failure to serve a device. A deleted device is recreated without delay.
const retryDelay = 500 * time.Millisecond

var errDeviceGone = errors.New("device deleted")

// Run serves the named devices until ctx is canceled. It logs failures and retries.
func Run(ctx context.Context, names []string, log *slog.Logger) {
	var all sync.WaitGroup
	for _, name := range names {
		all.Go(func() { superviseDevice(ctx, name, log) })
	}
	all.Go(func() { keepFragmentationOff(ctx, log) })
	all.Wait()
}

// superviseDevice serves one device, and restarts it after failures, until ctx is canceled.
func superviseDevice(ctx context.Context, name string, log *slog.Logger) {
	failures := &logDeduplicator{seen: make(map[string]*repeatState)}
	for {
		lock, config, err := acquireLock(ctx, name, log)
		if err == nil {
			config, err = serveDevice(ctx, name, config, log)
			lock.release(config)
		}
		if ctx.Err() != nil {
			return
		}
		err = errors.Join(err, writeProblemFile(problemPath(name), err))
		if count, logNow := failures.shouldLog(err.Error(), time.Now()); logNow {
			log.Warn("failed to serve the device; retrying", "device", name, "error", err, repeatCountKey, count)
		}
		if errors.Is(err, errDeviceGone) {
			continue
		}
		if !task.Sleep(ctx, retryDelay) {
			return
		}
	}
}

func problemPath(name string) string { return filepath.Join(controlDir, name+".problem") }

// writeProblemFile records why a device is not being served, for the agent to read.
func writeProblemFile(path string, problem error) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(problem.Error()), 0o600)
}

// serveDevice runs wireguard-go on one TUN device for as long as the device exists. It starts with inherited, the
// configuration from the previous process. When ctx is canceled, it returns the configuration to hand over to the next
// process.
func serveDevice(ctx context.Context, name, inherited string, log *slog.Logger) (string, error) {
	control, err := listenUnix(controlPath(name))
	if err != nil {
		return "", fmt.Errorf("create control socket of %s: %w", name, err)
	}
	tun, err := openTUN(name)
	if err != nil {
		return "", errors.Join(fmt.Errorf("open TUN device %s: %w", name, err), control.Close())
	}
	dev := device.NewDevice(tun, conn.NewDefaultBind(), newDeviceLogger(name, log))
	defer dev.Close()
	if inherited != "" {
		if err := restoreConfig(dev, inherited); err != nil {
			log.Warn("failed to apply the configuration of the previous process; waiting for the agent", "device", name, "error", err)
		}
	}
	if err := os.Remove(problemPath(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("failed to remove the stale problem file", "error", err)
	}
	log.Info("serving the device", "device", name, "handover", inherited != "")
	ctx, cancel := context.WithCancel(ctx)
	failed := make(chan error, 1)
	var accepting sync.WaitGroup
	accepting.Go(func() { failed <- serveControlSocket(ctx, control, dev.IpcHandle) })
	// Wait until the socket file is removed, so that the next attempt can create it.
	defer accepting.Wait()
	defer cancel()
	select {
	case <-ctx.Done():
	case <-dev.Wait():
		return "", errDeviceGone
	case err := <-failed:
		if err != nil {
			return "", fmt.Errorf("control socket of %s: %w", name, err)
		}
	}
	return exportConfig(dev)
}
