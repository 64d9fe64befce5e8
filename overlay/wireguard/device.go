// Package wireguard reads and configures the mesh in the kernel: the WireGuard devices and their peers, addresses,
// routes and routing rules.
//
// Input: an overlay.Plan. Output: the current overlay.Mesh, the status of its peers, and a notification when it
// changes.
//
// The devices use kernel WireGuard if it is available. Otherwise they are TUN devices with the same names, served by
// wireguard-go in a separate process. This package configures both in the same way.
//
// Invariants:
//   - After a successful Apply, Read returns the planned Mesh. Read depends only on the kernel state and on the
//     endpoints that this process has set.
//   - Only routes and rules with Kith's routing protocol number are modified.
//   - Private keys never appear in errors, logs or formatted output.
//
// Out of scope: computing the desired mesh, deciding when to apply it, and packet filtering.
package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/overlay/claim"
)

// errNotServed means that the wireguard-go process is not serving the device yet.
var errNotServed = errors.New("no device: is kith-wireguard running?")

// When the wireguard-go process cannot serve a device, it writes the reason to the file NAME.problem in controlDir,
// next to the control sockets. maxProblemBytes limits how much of that file is read.
const (
	controlDir      = "/var/run/wireguard"
	maxProblemBytes = 1024
)

// notServedError returns errNotServed, wrapped with the contents of the device's problem file if there is one.
func notServedError(dir, name string) error {
	file, err := os.Open(filepath.Join(dir, name+".problem"))
	if err != nil {
		return errNotServed
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, maxProblemBytes))
	if err != nil || len(text) == 0 {
		return errNotServed
	}
	return fmt.Errorf("%w It reports: %q", errNotServed, text)
}

// Mode selects the WireGuard implementation.
type Mode string

// The WireGuard implementations. Auto selects Kernel if the kernel supports it, and otherwise Userspace. Open resolves
// Auto.
const (
	Auto      Mode = "auto"
	Kernel    Mode = "kernel"
	Userspace Mode = "userspace"
)

// ParseMode parses the configuration value "auto", "kernel" or "userspace". An empty string means "auto".
func ParseMode(s string) (Mode, error) {
	switch mode := Mode(s); mode {
	case Auto, Kernel, Userspace:
		return mode, nil
	case "":
		return Auto, nil
	}
	return "", fmt.Errorf("parse WireGuard mode %q: want auto, kernel or userspace", s)
}

// Options configures [Open]. ProcSys is a writable mount of the node's /proc/sys, and defaults to /proc/sys.
type Options struct {
	Names   [claim.Lanes]string
	Keys    *Keyring
	Mode    Mode
	ProcSys string
	// GROTimeout, unless it is zero, is set on each kernel WireGuard device.
	GROTimeout time.Duration
}

// Device manages both WireGuard devices (lanes) in the network namespace in which it was opened.
type Device struct {
	sharedState
	lanes     [claim.Lanes]*lane
	watch     *linkwatch.Watcher
	ruleConn  *rawnetlink.Conn
	pathMTUs  pathMTUReader
	peerCount atomic.Int32 // the length of the last result of Peers
}

// sharedState holds the netlink clients and settings that both WireGuard devices use.
type sharedState struct {
	keys       *Keyring
	mode       Mode
	sysctls    sysctls
	rtnetlink  *netlink.Handle
	wgClient   *wgctrl.Client
	timeout    time.Duration
	groTimeout time.Duration
}

// lane is one of the two WireGuard devices.
type lane struct {
	*sharedState
	name      string
	linkIndex atomic.Int32

	mu                  sync.Mutex
	configuredEndpoints map[claim.Key]netip.AddrPort
}

// callTimeout limits each WireGuard control call, because the wireguard-go process can hang.
const callTimeout = 15 * time.Second

// Open opens the netlink and WireGuard control clients. It does not create the devices.
func Open(o Options) (*Device, error) {
	mode, err := resolveMode(o.Mode)
	if err != nil {
		return nil, err
	}
	d := &Device{sharedState: sharedState{keys: o.Keys, mode: mode, sysctls: sysctls(cmp.Or(o.ProcSys, "/proc/sys")), timeout: callTimeout, groTimeout: o.GROTimeout}}
	for i, name := range o.Names {
		d.lanes[i] = &lane{sharedState: &d.sharedState, name: name, configuredEndpoints: make(map[claim.Key]netip.AddrPort)}
	}
	if d.rtnetlink, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		return nil, fmt.Errorf("open rtnetlink: %w", err)
	}
	if d.wgClient, err = wgctrl.New(); err != nil {
		d.rtnetlink.Close()
		return nil, fmt.Errorf("open WireGuard control: %w", err)
	}
	if d.watch, err = openWatch(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.ruleConn, err = rawnetlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open rtnetlink: %w", err), d.Close())
	}
	return d, nil
}

func resolveMode(mode Mode) (Mode, error) {
	if mode != Auto && mode != "" {
		return mode, nil
	}
	return DetectMode()
}

// Mode returns the WireGuard implementation in use: Kernel or Userspace.
func (d *Device) Mode() Mode { return d.mode }

// Changed returns a channel that fires when any process, including this one, changes a device, its addresses or its
// routes. It supports only one receiver.
func (d *Device) Changed() <-chan struct{} { return d.watch.Changed() }

// Revision returns a counter that Run increases whenever any link, address, route or routing rule changes.
func (d *Device) Revision() uint64 { return d.watch.Revision() }

// Run watches for rtnetlink events until ctx is canceled.
func (d *Device) Run(ctx context.Context) error { return d.watch.Run(ctx, d.affectedBy) }

// Close closes the sockets. It leaves the devices unchanged.
func (d *Device) Close() error {
	d.rtnetlink.Close()
	err := errors.Join(d.wgClient.Close(), d.pathMTUs.close())
	if d.ruleConn != nil {
		err = errors.Join(err, d.ruleConn.Close())
	}
	if d.watch != nil {
		err = errors.Join(err, d.watch.Close())
	}
	return err
}

func (l *lane) configure(ctx context.Context, config wgtypes.Config) error {
	return l.callWithTimeout(ctx, func() error { return l.wgClient.ConfigureDevice(l.name, config) })
}

// callWithTimeout runs call, but stops waiting for it when ctx is canceled or the timeout expires.
func (l *lane) callWithTimeout(ctx context.Context, call func() error) error {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("device %s does not respond: %w", l.name, ctx.Err())
	}
}
