package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Apply executes the plan's steps in order, and continues after a failure with two exceptions. If a device cannot be
// created, that lane's other steps are skipped. If a routing rule step fails, the later rule steps are skipped. The
// error lists every failed step, but reports a missing kernel feature or wireguard-go process only once.
func (d *Device) Apply(ctx context.Context, plan overlay.Plan) error {
	var failed error
	absent := make(map[*lane]bool)
	batch, ruleFailed := batch{}, false
	for _, step := range plan.Steps {
		if err := ctx.Err(); err != nil {
			return errors.Join(failed, err)
		}
		l := d.lane(step)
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
			err = d.take(ctx, step)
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

// peerBatch collects consecutive peer changes on one lane, so that they can be applied together.
type batch struct {
	on    *lane
	peers []wgtypes.PeerConfig
}

func (b *batch) add(ctx context.Context, on *lane, peers []wgtypes.PeerConfig) error {
	var err error
	if on != b.on {
		err = b.flush(ctx)
	}
	b.on, b.peers = on, append(b.peers, peers...)
	return err
}

func (b *batch) flush(ctx context.Context) error {
	if len(b.peers) == 0 {
		return nil
	}
	peers := b.peers
	b.peers = nil
	return b.on.setPeers(ctx, peers)
}

// laneOf returns the lane that a step applies to, or nil.
func (d *Device) lane(step overlay.Step) *lane {
	switch s := step.(type) {
	case overlay.SetRoute:
		return d.lanes[s.Route.Lane]
	case interface{ OnLane() int }:
		return d.lanes[s.OnLane()]
	}
	return nil
}

// applyStep executes any step other than a peer change.
func (d *Device) take(ctx context.Context, step overlay.Step) error {
	switch s := step.(type) {
	case overlay.AddUnreachable:
		return d.links.RouteReplace(unreachable(s.CIDR))
	case overlay.RemoveUnreachable:
		return gone(d.links.RouteDel(unreachable(s.CIDR)))
	case overlay.AddFallback:
		return d.links.RouteReplace(fallback(s.Fallback))
	case overlay.RemoveFallback:
		return gone(d.links.RouteDel(fallback(s.Fallback)))
	case overlay.AddRule:
		return d.addRule(s.Rule)
	case overlay.RemoveRule:
		return gone(d.links.RuleDel(kernelRule(s.Rule)))
	}
	l := d.lane(step)
	switch s := step.(type) {
	case overlay.CreateDevice:
		return l.create(ctx)
	case overlay.SetKey:
		return l.setKey(ctx, s.Key)
	case overlay.SetPort:
		return l.setPort(ctx, s.Port)
	}
	link, present, err := l.link()
	if err != nil {
		return err
	}
	if !present && l.mode == Kernel {
		return fmt.Errorf("device %s does not exist", l.name)
	}
	if !present {
		return fmt.Errorf("device %s: %w", l.name, absent(controlDir, l.name))
	}
	return l.takeOn(link, step)
}

// applyLinkStep executes a step that changes the link, its addresses or its routes.
func (l *lane) takeOn(link netlink.Link, step overlay.Step) error {
	switch s := step.(type) {
	case overlay.SetMTU:
		return l.links.LinkSetMTU(link, s.MTU)
	case overlay.SetUp:
		return errors.Join(l.sysctls.tune(l.name), l.links.LinkSetUp(link))
	case overlay.AddAddress:
		addr := &netlink.Addr{IPNet: hostNet(s.Addr), Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE}
		return l.links.AddrReplace(link, addr)
	case overlay.RemoveAddress:
		return gone(l.links.AddrDel(link, &netlink.Addr{IPNet: hostNet(s.Addr)}))
	case overlay.SetRoute:
		return l.links.RouteReplace(intoDevice(link, s.Route))
	case overlay.RemoveRoute:
		return gone(l.links.RouteDel(intoDevice(link, overlay.Route{CIDR: s.CIDR, Table: s.Table})))
	}
	return fmt.Errorf("unknown step %T", step)
}

// createDevice creates the kernel device or, in userspace mode, checks that wireguard-go is serving it. It first
// deletes a leftover device of the other mode.
func (l *lane) create(ctx context.Context) error {
	link, present, err := l.link()
	if err != nil {
		return err
	}
	if present && !l.ours(link) {
		if !isKernel(link) && !isTUN(link) {
			return fmt.Errorf("device %s has type %s and does not belong to Kith: rename or delete it", l.name, link.Type())
		}
		if err := l.links.LinkDel(link); err != nil {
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
		return l.links.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs})
	}
	if _, err := l.control(ctx); !present || unserved(err) {
		return absent(controlDir, l.name)
	} else if err != nil {
		return err
	}
	return nil
}

func (l *lane) setKey(ctx context.Context, public claim.Key) error {
	private, ok := l.keys.find(public)
	if !ok {
		return errors.New("this node has no private key for it")
	}
	key := private.private()
	return l.configure(ctx, wgtypes.Config{PrivateKey: &key})
}

// setPort sets the listen port. In userspace mode it first checks that the port is free, because wireguard-go would
// close its sockets, fail to bind, and stay unreachable until it is given another port.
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

func unreachable(cidr netip.Prefix) *netlink.Route {
	return &netlink.Route{Dst: ipNet(cidr), Type: unix.RTN_UNREACHABLE, Protocol: protocol, Table: unix.RT_TABLE_MAIN}
}

func intoDevice(link netlink.Link, r overlay.Route) *netlink.Route {
	route := &netlink.Route{
		LinkIndex: link.Attrs().Index,
		Dst:       ipNet(r.CIDR),
		Type:      unix.RTN_UNICAST,
		Protocol:  protocol,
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
func gone(err error) error {
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}
