package kernel

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/internal/linux/tcpprobe"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// maxConnections limits each list of connections in an Exposure. It keeps the response small under a flood of
// connections.
const maxConnections = 1 << 15

// maxACKRequests limits the idle clients that one call of Exposure asks for an ACK.
const maxACKRequests = 4096

// Exposure describes the calling thread's network namespace, to which f applies. It also makes the admitted clients of
// idle sockets send an ACK, so that a later call can tell them from clients that no longer exist.
func Exposure(f nodefirewall.Filter) (e agentapi.HostExposure, err error) {
	established, ackRequests := map[tcpprobe.Connection]time.Duration{}, 0
	if e.Listeners, err = readSockets(established); err != nil {
		return e, err
	}
	e.Listeners = slices.DeleteFunc(e.Listeners, func(l agentapi.Listener) bool {
		addr := l.Address.Addr()
		return addr.IsLoopback() || addr.IsLinkLocalUnicast() || f.IsPod(addr) || l.Protocol == "UDP" && slices.Contains(f.OpenUDPPorts(), l.Address.Port())
	})
	e.ManagementPorts = f.ManagementPorts()
	err = capture.DumpConntrack(func(c flow.ConntrackEntry) {
		client := c.Source.Addr()
		if c.Protocol != unix.IPPROTO_TCP || !c.Answered || client.IsLoopback() || client == c.Destination.Addr() || f.Contains(client) {
			return
		}
		dialed := cmp.Or(c.Service, c.Destination)
		toManagement := slices.Contains(e.ManagementPorts, dialed.Port()) && !f.IsPod(c.Destination.Addr())
		if toManagement && len(e.ManagementClients) < maxConnections {
			e.ManagementClients = append(e.ManagementClients, c.Source)
			e.ManagementConnections = append(e.ManagementConnections, agentapi.ManagementConnection{Client: c.Source, Port: dialed.Port()})
		}
		// A connection counts as cut only if it has an established socket. A conntrack entry is not enough, because
		// conntrack keeps the abandoned connections of scanners for days.
		socket := tcpprobe.Connection{Local: c.Destination, Remote: c.Source}
		idle, hasSocket := established[socket]
		if _, isOwnClient := established[tcpprobe.Connection{Local: c.Source, Remote: dialed}]; !hasSocket || isOwnClient {
			return
		}
		switch d := f.Decide(nodefirewall.Connection{Client: client, Protocol: unix.IPPROTO_TCP, Dialed: dialed, Server: c.Destination}); {
		case !d.Allowed && len(e.DeniedConnections) < maxConnections:
			e.DeniedConnections = append(e.DeniedConnections, agentapi.DeniedConnection{Client: c.Source, Dialed: dialed, Management: d.ManagementDenied, Idle: idle})
		case d.Allowed && idle > agentapi.IdleProbeAfter && ackRequests < maxACKRequests:
			ackRequests++
			_ = tcpprobe.RequestACK(socket) // a client that cannot be reached stays idle
		}
	})
	return e, err
}

// readSockets returns the listeners, and adds each connected socket to established, with its idle time.
func readSockets(established map[tcpprobe.Connection]time.Duration) (all []agentapi.Listener, err error) {
	for _, protocol := range []struct {
		name   string
		number uint8
	}{{"TCP", unix.IPPROTO_TCP}, {"UDP", unix.IPPROTO_UDP}} {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := sockdiag.List(sockdiag.Query{Family: family, Protocol: protocol.number, States: sockdiag.Established | sockdiag.Listening(protocol.number), WithIdle: true})
			if err != nil {
				return nil, fmt.Errorf("list %s sockets: %w", protocol.name, err)
			}
			for _, s := range sockets {
				if s.State == sockdiag.Established {
					established[tcpprobe.Connection{Local: s.Local, Remote: s.Remote}] = s.Idle
				} else {
					all = append(all, agentapi.Listener{Protocol: protocol.name, Address: s.Local})
				}
			}
		}
	}
	return all, nil
}
