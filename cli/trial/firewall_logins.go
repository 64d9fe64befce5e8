package trial

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// maxSecondaryPerNode limits the secondary addresses of a node that a trial connects to.
const maxSecondaryPerNode = 8

// loginEndpoints describes the management ports other than the control plane's, such as SSH. One node that accepts the
// operator on such a port is enough, because nodes always reach each other.
type loginEndpoints struct {
	// listed and secondary are the listening endpoints on the Nodes' own addresses, and on those of a VPN or the like.
	listed, secondary []netip.AddrPort
	// reachable has the endpoints that accepted a connection from this machine before the trial.
	reachable []netip.AddrPort
}

// nodeAddresses returns the addresses that a Node lists, and its secondary addresses.
func nodeAddresses(node *corev1.Node) (listed, secondary []netip.Addr) {
	if hub, err := netip.ParseAddrPort(node.Annotations[overlay.HubAnnotation]); err == nil {
		listed = append(listed, hub.Addr())
	}
	for _, address := range node.Status.Addresses {
		if addr, _ := netip.ParseAddr(address.Address); addr.IsGlobalUnicast() && !slices.Contains(listed, addr) {
			listed = append(listed, addr)
		}
	}
	return listed, overlay.ParseSecondaryAddresses(node.Annotations[overlay.SecondaryAddressesAnnotation])
}

func (a *accessCheck) findLogins(ctx context.Context, objects []nodefirewall.NodeFirewall) (l loginEndpoints) {
	own, _ := net.InterfaceAddrs()
	isOwn := func(addr netip.Addr) bool { // such as that of docker0
		return slices.ContainsFunc(own, func(o net.Addr) bool { return strings.HasPrefix(o.String(), addr.String()+"/") })
	}
	for i, agent := range a.agents {
		listed, secondary := nodeAddresses(agent.Object)
		secondary = slices.DeleteFunc(secondary, isOwn)
		for _, port := range loginPorts(a.exposures[i], nodefirewall.Select(objects, agent.Object.Labels)) {
			l.listed = append(l.listed, withPort(listed, port)...)
			l.secondary = append(l.secondary, withPort(secondary[:min(len(secondary), maxSecondaryPerNode)], port)...)
		}
	}
	l.reachable = connectAll(ctx, slices.Concat(l.listed, l.secondary))
	return l
}

// loginPorts returns the login ports on which a node listens, given the objects that select it.
func loginPorts(e agentapi.HostExposure, selected []nodefirewall.NodeFirewall) (ports []uint16) {
	for _, o := range selected {
		for _, port := range append([]uint16{nodefirewall.SSHPort}, o.Management.Ports...) {
			if listens(e, port) && !slices.Contains(ports, port) {
				ports = append(ports, port)
			}
		}
	}
	return ports
}

func listens(e agentapi.HostExposure, port uint16) bool {
	return slices.ContainsFunc(e.Listeners, func(l agentapi.Listener) bool { return l.Protocol == "TCP" && l.Address.Port() == port })
}

func withPort(addrs []netip.Addr, port uint16) (all []netip.AddrPort) {
	for _, addr := range addrs {
		all = append(all, netip.AddrPortFrom(addr, port))
	}
	return all
}

// connectAll opens and closes one TCP connection to each endpoint, and returns those that accepted it.
func connectAll(ctx context.Context, endpoints []netip.AddrPort) []netip.AddrPort {
	connected := slices.Clone(endpoints)
	var group errgroup.Group
	group.SetLimit(4 * cluster.Concurrency)
	for i, endpoint := range endpoints {
		group.Go(func() error {
			conn, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", endpoint.String())
			if err != nil {
				connected[i] = netip.AddrPort{}
				return err
			}
			return conn.Close()
		})
	}
	_ = group.Wait() // the results are in connected
	return slices.DeleteFunc(connected, func(e netip.AddrPort) bool { return !e.IsValid() })
}

// awaitLogins waits until each login port that this machine reached before the trial has admitted a connection that is
// not in known. A connection to a secondary address counts only if a node has seen it, because another host may have
// that address in this machine's network.
func (a *accessCheck) awaitLogins(ctx context.Context, known []agentapi.HostExposure) error {
	connected := connectAll(ctx, a.logins.reachable)
	var lost []string
	var unproved []uint16
	for _, e := range a.logins.reachable {
		if !slices.Contains(connected, e) {
			lost = append(lost, e.String())
		}
		isProof := func(other netip.AddrPort) bool {
			return other.Port() == e.Port() && slices.Contains(a.logins.listed, other)
		}
		if !slices.ContainsFunc(connected, isProof) && !slices.Contains(unproved, e.Port()) {
			unproved = append(unproved, e.Port())
		}
	}
	if len(lost) > 0 {
		fmt.Fprintf(a.out, "This machine can no longer connect to %s.\n", output.Abbreviate(lost))
	}
	for _, port := range unproved {
		err := a.awaitNewConnection(ctx, known, fmt.Sprintf("to port %d of a node, from an address in management.from", port), func(_ cluster.Agent, c agentapi.ManagementConnection) bool {
			return c.Port == port
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// warnAboutLoadBalancers warns if the nodes run the API server, but clients reach it through another host.
func (a *accessCheck) warnAboutLoadBalancers(ctx context.Context) {
	endpoints, _ := a.APIServerAddresses(ctx)
	var nodes []netip.Addr
	for _, agent := range a.agents {
		listed, secondary := nodeAddresses(agent.Object)
		nodes = slices.Concat(nodes, listed, secondary)
	}
	if len(a.unconfirmedFirewalls) == 0 || !slices.ContainsFunc(endpoints, func(e netip.AddrPort) bool { return slices.Contains(nodes, e.Addr()) }) {
		return
	}
	for _, host := range a.APIServerHosts(ctx) {
		addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return !addr.IsLoopback() && !slices.Contains(nodes, addr.Unmap()) }) {
			fmt.Fprintf(a.out, "warning: the API server is reached through %s, which is not a node. If management.from lists a load balancer, "+
				"all of its clients reach the API server: restrict them at the load balancer.\n", host)
		}
	}
}
