package agent

import (
	"bytes"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
)

// interfaceTasks returns the tasks that follow the IPs of the node's interfaces, by name.
func (a *agent) interfaceTasks() map[string]task.Func {
	var changed task.Signal
	forPublisher := changed.Subscribe()
	return map[string]task.Func{
		"watch interfaces": func(ctx context.Context) error {
			return watchInterfaces(ctx, func() {
				a.egress.controller.InterfacesChanged()
				a.egress.controller.RoutesChanged() // the kernel does not report the IPv4 routes that go with an interface
				changed.Notify()
			})
		},
		"publish secondary addresses": func(ctx context.Context) error { return a.publishSecondaryAddresses(ctx, forPublisher) },
	}
}

// interfaceAddresses lists the IPs of the node's interfaces. It skips Kith's own interfaces, and any interface that is
// down or has no carrier. The first IPs of all interfaces come first, so that many load balancer IPs on one interface
// do not push those of another beyond a limit.
func interfaceAddresses() ([]netip.Addr, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, err
	}
	usable := map[string]bool{}
	for _, link := range links {
		attrs := link.Attrs()
		usable[attrs.Name] = attrs.RawFlags&unix.IFF_RUNNING != 0 && !strings.HasPrefix(attrs.Name, kithInterfacePrefix)
	}
	assigned, err := new(wireguard.Interfaces).Addresses()
	type family struct {
		link string
		is4  bool
	}
	var byRank [][]netip.Addr
	ranks := map[family]int{}
	for _, p := range assigned {
		if f := (family{p.Interface, p.Addr.Is4()}); usable[p.Interface] {
			if ranks[f] == len(byRank) {
				byRank = append(byRank, nil)
			}
			byRank[ranks[f]] = append(byRank[ranks[f]], p.Addr)
			ranks[f]++
		}
	}
	return slices.Concat(byRank...), err
}

// watchInterfaces calls onChange once, and then whenever an interface goes up or down, or gains or loses an IP.
func watchInterfaces(ctx context.Context, onChange func()) error {
	return watchRtnetlink(ctx, []uint{unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR}, changesNodeInterface, onChange)
}

// changesNodeInterface reports whether the notification of a link or an address is about more than a pod's veth.
func changesNodeInterface(m linkwatch.Message) bool {
	const scopeOffset = 3 // in struct ifaddrmsg; link scope is ignored, because every pod's veth has such an IP
	if m.Header.Type == unix.RTM_NEWLINK || m.Header.Type == unix.RTM_DELLINK {
		return !bytes.Contains(m.Data, []byte(compile.VethPrefix))
	}
	return len(m.Data) > scopeOffset && m.Data[scopeOffset] != unix.RT_SCOPE_LINK
}

// watchRtnetlink calls onChange once, and then after each relevant notification of the groups.
func watchRtnetlink(ctx context.Context, groups []uint, relevant func(linkwatch.Message) bool, onChange func()) error {
	watcher, err := linkwatch.Open(groups...)
	if err != nil {
		return err
	}
	onChange()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return watcher.Run(ctx, relevant) })
	g.Go(func() error { return task.OnEach(ctx, watcher.Changed(), onChange) })
	return g.Wait()
}

// minPublishInterval keeps an address that flaps from flooding the API server and every agent.
const minPublishInterval = 500 * time.Millisecond

// publishSecondaryAddresses keeps overlay.SecondaryAddressesAnnotation current on the local Node.
func (a *agent) publishSecondaryAddresses(ctx context.Context, interfacesChanged <-chan struct{}) error {
	nodesChanged := a.mesh.validatedNodes.Changed()
	if a.mesh.nodeWatch.WaitSynced(ctx) != nil {
		return nil
	}
	var interfaces []netip.Addr // nil if they must be listed again
	for {
		var err error
		if interfaces == nil {
			interfaces, err = interfaceAddresses()
		}
		var retry <-chan time.Time
		if self, exists := a.mesh.validatedNodes.Get(a.node); err != nil {
			a.log.Warn("failed to list the node's IPs; retrying", "error", err)
			retry = time.After(task.DefaultMaxDelay)
		} else if exists {
			if err := a.mesh.nodeWatch.PublishSecondaryAddresses(ctx, self.SelectSecondaryIPs(interfaces)); err != nil {
				return task.IgnoreCanceled(ctx, err)
			}
		}
		task.Sleep(ctx, minPublishInterval)
		select {
		case <-ctx.Done():
			return nil
		case <-interfacesChanged:
			interfaces = nil
		case <-nodesChanged:
		case <-retry:
		}
	}
}
