// Package ruletrace implements the agent's part of "kith why": it reports what this node would do with a new
// connection. It serves GET agentapi.NodeTracePath.
//
// The inputs are a flow from any client of the agent's socket, the kernel's nftables table, the local pods, and the
// listening sockets. The output is an agentapi.NodeTrace.
//
// Invariants:
//   - A request changes nothing, and takes no lock that the table's writers use.
//   - One request reads the table at a time. A few more may wait, and the rest are rejected.
//
// Out of scope: the policies' verdict (package policy), and other nodes.
package ruletrace

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/sim"
	"github.com/kithnet/kith/policy/why/guards"
)

// Pod is a local pod. The embedded Attachment is the CNI's record of the pod, and CompilerInput is the same pod as the
// policy compiler's input.
type Pod struct {
	cni.Attachment
	CompilerInput compile.Attachment
}

// Node gives access to the state of the local node that a trace needs.
type Node struct {
	Network func() compile.Network
	Pods    func() []Pod
	// WithTable calls its argument with the kernel's nftables table. If the table changes during the call, WithTable
	// may call the argument again.
	WithTable func(func(sim.Table) error) error
	// HostFirewallDrops returns a description of each other firewall on the node that drops forwarded traffic.
	// ConntrackFull returns a message if the conntrack table is full.
	HostFirewallDrops, ConntrackFull func() []string
	// IsListening reports whether a socket in the given pod listens on a protocol, IP and port. The zero Attachment means
	// the host's network namespace.
	IsListening func(cni.Attachment, uint8, netip.AddrPort) (bool, error)
	// ListenAddresses, if set, returns the local addresses on which sockets in the pod listen on a protocol and port.
	ListenAddresses func(cni.Attachment, uint8, uint16) ([]netip.Addr, error)
	// HasAddress, if set, reports whether an IP is on one of the node's interfaces. Network lacks the link-local ones.
	HasAddress func(netip.Addr) bool
	// Inspect, if set, adds checks of the node's interfaces, routes, NAT rules and other firewalls to the result.
	Inspect func(context.Context, agentapi.Flow, *agentapi.NodeTrace)
	Log     *slog.Logger
}

// maxConcurrentRequests limits the requests in progress, including those that wait to read the table.
const maxConcurrentRequests = 8

// maxListenAddresses limits the length of agentapi.NodeTrace.ListensOn.
const maxListenAddresses = 4

// Handler returns an HTTP handler that traces flows through n.
func Handler(n Node) http.Handler {
	admitted, tableLock := make(chan struct{}, maxConcurrentRequests), make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f, err := agentapi.ParseFlow(r.URL.Query())
		if err == nil && (f.Source.Is4() != f.Destination.Is4() || f.Source.Is4() != f.Dialed().Addr().Is4()) {
			err = errors.New("all addresses must be of the same IP family")
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		select {
		case admitted <- struct{}{}:
			defer func() { <-admitted }()
		default:
			http.Error(w, fmt.Sprintf("%d requests are already in progress: try again", maxConcurrentRequests), http.StatusTooManyRequests)
			return
		}
		select {
		case tableLock <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		trace, err := func() (agentapi.NodeTrace, error) {
			defer func() { <-tableLock }() // release before Inspect, which may wait for another node
			return n.traceFlow(f)
		}()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		if n.Inspect != nil {
			n.Inspect(r.Context(), f, &trace)
		}
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(trace); err != nil {
			n.Log.Debug("failed to send response", "error", err)
		}
	})
}

// traceFlow simulates f against the kernel's table, and checks whether the destination is listening.
func (n Node) traceFlow(f agentapi.Flow) (agentapi.NodeTrace, error) {
	flow := policy.Flow{Source: f.Source, Destination: f.Destination, Protocol: identity.Protocol(f.Protocol), Port: f.Port, Untracked: f.Untracked}
	hasDialedIP := n.HasAddress != nil && n.HasAddress(f.Dialed().Addr())
	if hasDialedIP && !f.Via.IsValid() {
		n = n.withAddress(f.Destination)
	}
	all, err := n.Simulate([]policy.Flow{flow})
	if err != nil {
		return agentapi.NodeTrace{}, err
	}
	trace, to := all[0], podAt(n.Pods(), f.Destination)
	trace.Source = policy.Cluster{Nodes: n.Network().Nodes}.ObservedSource(f.Source, f.Destination)
	trace.Obstacles = n.ConntrackFull()
	trace.GuardCause, trace.HasDialedIP = string(guards.CauseOf(trace.DroppedBy)), hasDialedIP
	trace.IsLinkLocalOfNode = f.Destination.IsLinkLocalUnicast() && n.HasAddress != nil && n.HasAddress(f.Destination)
	toNode := trace.IsLinkLocalOfNode || n.isLocalAddr(f.Destination)
	if !n.isLocalAddr(f.Source) && !toNode {
		trace.Obstacles = append(trace.Obstacles, n.HostFirewallDrops()...)
	}
	if to != nil && !f.Via.IsValid() && n.isExternal(f.Source) && trace.GuardCause == "" { // another guard has another remedy
		check, err := n.checkDirectToPod(f)
		if err != nil {
			return trace, err
		}
		trace.Checks = append(trace.Checks, check)
	}
	listener := cni.Attachment{}
	if to != nil {
		listener = to.Attachment
	}
	if to == nil && !toNode || flow.Protocol != identity.TCP && flow.Protocol != identity.UDP {
		return trace, nil
	}
	listening, err := n.IsListening(listener, f.Protocol, netip.AddrPortFrom(f.Destination, f.Port))
	if err != nil {
		n.Log.Debug("failed to list listening sockets", "error", err)
		return trace, nil
	}
	trace.Listening = &listening
	if !listening && n.ListenAddresses != nil {
		others, _ := n.ListenAddresses(listener, f.Protocol, f.Port) // the verdict is valid without this hint
		trace.ListensOn = others[:min(len(others), maxListenAddresses)]
	}
	return trace, nil
}

// withAddress returns n with another IP of this node. Network lacks the IPs of interfaces that are down, such as that
// of NodeLocal DNSCache, although the kernel delivers their packets locally.
func (n Node) withAddress(address netip.Addr) Node {
	network := n.Network()
	if i := slices.IndexFunc(network.Nodes, func(node policy.Node) bool { return node.Name == network.Node }); i >= 0 {
		network.Nodes = slices.Clone(network.Nodes)
		network.Nodes[i].SecondaryIPs = append(slices.Clip(network.Nodes[i].SecondaryIPs), address)
	}
	n.Network = func() compile.Network { return network }
	return n
}

// isLocalAddr reports whether address is one of this node's IPs.
func (n Node) isLocalAddr(address netip.Addr) bool {
	local := n.Network().LocalNode()
	return slices.Contains(append(local.AllIPs(), local.SecondaryIPs...), address)
}

// Simulate simulates flows against one consistent snapshot of the kernel's table.
func (n Node) Simulate(flows []policy.Flow) ([]agentapi.NodeTrace, error) {
	all := n.Pods()
	attachments := make([]compile.Attachment, len(all))
	for i, pod := range all {
		attachments[i] = pod.CompilerInput
	}
	out := make([]agentapi.NodeTrace, len(flows))
	err := n.WithTable(func(t sim.Table) (err error) {
		paths := sim.ForNode(n.Network(), attachments, t).At(time.Now())
		for i, f := range flows {
			from, to := podAt(all, f.Source), podAt(all, f.Destination)
			f.Hairpin = from != nil && from == to // a pod's traffic to itself reaches the node only through a Service
			if out[i].Accepted, out[i].DroppedBy, err = paths.IsDelivered(f); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("evaluate the flow against this node's nftables rules: %w", err)
	}
	return out, nil
}

// podAt returns the pod with the given IP, or nil.
func podAt(all []Pod, address netip.Addr) *Pod {
	i := slices.IndexFunc(all, func(p Pod) bool { return slices.Contains(p.Addresses, address) })
	if i < 0 {
		return nil
	}
	return &all[i]
}
