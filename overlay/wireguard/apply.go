package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Apply executes the plan's steps in order. It continues after a failed step, with two exceptions. If a WireGuard
// device cannot be created, the other steps for that device are skipped. If a routing rule step fails, the later rule
// steps are skipped. The error lists every failed step, but reports a missing kernel feature or wireguard-go process
// only once.
func (d *Device) Apply(ctx context.Context, plan overlay.Plan) error {
	var failed error
	absent := make(map[*lane]bool)
	batch, ruleFailed := peerBatch{}, false
	for _, step := range plan.Steps {
		if err := ctx.Err(); err != nil {
			return errors.Join(failed, err)
		}
		l := d.laneOf(step)
		_, addsRule := step.(overlay.AddRule)
		_, removesRule := step.(overlay.RemoveRule)
		if absent[l] || ruleFailed && (addsRule || removesRule) {
			continue
		}
		config, isPeer, err := peerConfigs(step)
		if isPeer && err == nil {
			failed = errors.Join(failed, batch.add(ctx, l, config))
			continue
		}
		failed = errors.Join(failed, batch.flush(ctx))
		if err == nil {
			err = d.applyStep(ctx, step)
		}
		if err == nil {
			continue
		}
		failed, ruleFailed = d.addFailure(failed, step, err), ruleFailed || addsRule || removesRule
		if _, fatal := step.(overlay.CreateDevice); fatal {
			absent[l] = true
		}
	}
	return errors.Join(failed, batch.flush(ctx))
}

// peerBatch collects consecutive peer changes on one lane (WireGuard device), so that they can be applied together.
type peerBatch struct {
	lane  *lane
	peers []wgtypes.PeerConfig
}

func (b *peerBatch) add(ctx context.Context, on *lane, peers []wgtypes.PeerConfig) error {
	var err error
	if on != b.lane {
		err = b.flush(ctx)
	}
	b.lane, b.peers = on, append(b.peers, peers...)
	return err
}

func (b *peerBatch) flush(ctx context.Context) error {
	if len(b.peers) == 0 {
		return nil
	}
	peers := b.peers
	b.peers = nil
	return b.lane.setPeers(ctx, peers)
}

// laneOf returns the lane (WireGuard device) that a step applies to, or nil if the step concerns no device.
func (d *Device) laneOf(step overlay.Step) *lane {
	switch s := step.(type) {
	case overlay.SetRoute:
		return d.lanes[s.Route.Lane]
	case interface{ LaneIndex() int }:
		return d.lanes[s.LaneIndex()]
	}
	return nil
}

// applyStep executes any step other than a peer change.
func (d *Device) applyStep(ctx context.Context, step overlay.Step) error {
	switch s := step.(type) {
	case overlay.AddUnreachable:
		return d.rtnetlink.RouteReplace(unreachableRoute(s.CIDR))
	case overlay.RemoveUnreachable:
		return ignoreNotFound(d.rtnetlink.RouteDel(unreachableRoute(s.CIDR)))
	case overlay.AddFallback:
		return d.rtnetlink.RouteReplace(fallbackRoute(s.Fallback))
	case overlay.RemoveFallback:
		return ignoreNotFound(d.rtnetlink.RouteDel(fallbackRoute(s.Fallback)))
	case overlay.AddRule:
		return d.addRule(s.Rule)
	case overlay.RemoveRule:
		return ignoreNotFound(d.rtnetlink.RuleDel(toNetlinkRule(s.Rule)))
	}
	l := d.laneOf(step)
	switch s := step.(type) {
	case overlay.CreateDevice:
		return l.createDevice(ctx)
	case overlay.SetKey:
		return l.setKey(ctx, s.Key)
	case overlay.SetPort:
		return l.setPort(ctx, s.Port)
	}
	link, present, err := l.findLink()
	if err != nil {
		return err
	}
	if !present && l.mode == Kernel {
		return fmt.Errorf("device %s does not exist", l.name)
	}
	if !present {
		return fmt.Errorf("device %s: %w", l.name, notServedError(controlDir, l.name))
	}
	return l.applyLinkStep(link, step)
}

// applyLinkStep executes a step that changes the link, its addresses or its routes.
func (l *lane) applyLinkStep(link netlink.Link, step overlay.Step) error {
	switch s := step.(type) {
	case overlay.SetMTU:
		return l.rtnetlink.LinkSetMTU(link, s.MTU)
	case overlay.SetUp:
		return l.setUp(link)
	case overlay.AddAddress:
		addr := &netlink.Addr{IPNet: hostIPNet(s.Addr), Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE}
		return l.rtnetlink.AddrReplace(link, addr)
	case overlay.RemoveAddress:
		return ignoreNotFound(l.rtnetlink.AddrDel(link, &netlink.Addr{IPNet: hostIPNet(s.Addr)}))
	case overlay.SetRoute:
		return l.setRoute(link, s.Route)
	case overlay.RemoveRoute:
		return ignoreNotFound(l.rtnetlink.RouteDel(deviceRoute(link, overlay.Route{CIDR: s.CIDR, Table: s.Table})))
	}
	return fmt.Errorf("unknown step %T", step)
}

// setUp gives a device its settings, and sets it up.
func (l *lane) setUp(link netlink.Link) error {
	if l.mode == Kernel && l.groTimeout > 0 {
		// The timeout only saves CPU time, so a node that forbids writes to sysfs runs without it.
		_ = SetGROTimeout(l.name, l.groTimeout)
	}
	return errors.Join(l.sysctls.applyDeviceSettings(l.name), l.rtnetlink.LinkSetGroup(link, overlay.LaneGroup), l.rtnetlink.LinkSetUp(link))
}

// setRoute adds or replaces a route. The kernel rejects a source IP that no interface has. A route to a node IP then
// gets no source, so that the loss of one address does not keep the mesh down.
func (l *lane) setRoute(link netlink.Link, r overlay.Route) error {
	err := l.rtnetlink.RouteReplace(deviceRoute(link, r))
	if errors.Is(err, unix.EINVAL) && r.CIDR.IsSingleIP() {
		r.Src = netip.Addr{}
		return l.rtnetlink.RouteReplace(deviceRoute(link, r))
	}
	return err
}

// createDevice creates the kernel WireGuard device or, in userspace mode, checks that wireguard-go is serving the
// device. It first deletes a leftover device of the other mode.
func (l *lane) createDevice(ctx context.Context) error {
	link, present, err := l.findLink()
	if err != nil {
		return err
	}
	if present && !l.matchesMode(link) {
		if !isKernelWireGuard(link) && !isTUN(link) {
			return fmt.Errorf("device %s has type %s and does not belong to Kith: rename or delete it", l.name, link.Type())
		}
		if err := l.rtnetlink.LinkDel(link); err != nil {
			return fmt.Errorf("remove leftover %s device: %w", link.Type(), err)
		}
		present = false
	}
	if l.mode == Kernel {
		if present {
			return nil
		}
		attrs := netlink.NewLinkAttrs()
		attrs.Name = l.name
		return l.rtnetlink.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs})
	}
	if _, err := l.readConfig(ctx, func(devicePeer) {}); !present || isNotServed(err) {
		return notServedError(controlDir, l.name)
	} else if err != nil {
		return err
	}
	return nil
}

func (l *lane) setKey(ctx context.Context, public claim.Key) error {
	private, ok := l.keys.findPrivateKey(public)
	if !ok {
		return errors.New("this node has no private key for it")
	}
	key := private.x25519Key()
	return l.configure(ctx, wgtypes.Config{PrivateKey: &key})
}

// setPort sets the listen port. In userspace mode it first checks that the port is free. Given a busy port,
// wireguard-go would close its sockets, fail to bind, and stay unreachable until it is given another port.
func (l *lane) setPort(ctx context.Context, port uint16) error {
	if l.mode == Userspace {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(port)})
		if err != nil {
			return fmt.Errorf("port in use: %w", err)
		}
		if err := conn.Close(); err != nil {
			return err
		}
	}
	n := int(port)
	return l.configure(ctx, wgtypes.Config{ListenPort: &n})
}

func unreachableRoute(cidr netip.Prefix) *netlink.Route {
	return &netlink.Route{Dst: netipx.PrefixIPNet(cidr), Type: unix.RTN_UNREACHABLE, Protocol: routeProtocol, Table: unix.RT_TABLE_MAIN}
}

func deviceRoute(link netlink.Link, r overlay.Route) *netlink.Route {
	route := &netlink.Route{
		LinkIndex: link.Attrs().Index,
		Dst:       netipx.PrefixIPNet(r.CIDR),
		Type:      unix.RTN_UNICAST,
		Protocol:  routeProtocol,
		Table:     cmp.Or(r.Table, unix.RT_TABLE_MAIN),
		MTU:       r.MTU,
	}
	if r.CIDR.Addr().Is4() {
		route.Scope = netlink.SCOPE_LINK
	}
	if r.Src.IsValid() {
		route.Src = r.Src.AsSlice()
	}
	return route
}

// ignoreNotFound returns nil if err means that the object to remove is already gone.
func ignoreNotFound(err error) error {
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}
