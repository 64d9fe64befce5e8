// Package passage answers what a node would do with a flow that begins now: GET agentapi.PassagePath.
//
// Input: a flow, from anybody who may open the agent's socket; the table that the kernel has; the pods attached here, and the
// sockets of these and of the node. Output: an agentapi.Passage. Invariants: nothing is changed, and no lock of those who write the table is taken; one
// request reads the table at a time, few wait, and the others are refused with a reason.
//
// Out of scope: what the policies say of the flow (policy), and what other nodes do with it.
package passage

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

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset/sim"
)

// Pod is a pod's interface, as the CNI operations and as the rules know it.
type Pod struct {
	cni.Attachment
	Seen compile.Attachment
}

// Node is this node, as far as a flow meets it.
type Node struct {
	Network func() compile.Network
	Pods    func() []Pod
	// Look gives the kernel's table to a function, which may be called again if the table changes meanwhile.
	Look func(func(sim.Table) error) error
	// Firewalls are others of the node that drop what it forwards, Full says that no connection finds room.
	Firewalls, Full func() []string
	// Listening reports whether a socket in a pod waits for what is sent to an address and port; without a pod, on the node's own
	// network.
	Listening func(cni.Attachment, uint8, netip.AddrPort) (bool, error)
	// Inspect, if set, completes a passage with checks of the node's interfaces, routes, NAT rules and other firewalls.
	Inspect func(context.Context, agentapi.Flow, *agentapi.Passage)
	Log     *slog.Logger
}

// mostWaiting is how many questions may be there at a time, the one that is being answered included.
const mostWaiting = 8

// Handler answers questions about the node.
func Handler(n Node) http.Handler {
	waiting, one := make(chan struct{}, mostWaiting), make(chan struct{}, 1)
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
		case waiting <- struct{}{}:
			defer func() { <-waiting }()
		default:
			http.Error(w, fmt.Sprintf("%d requests are already in progress: try again", mostWaiting), http.StatusTooManyRequests)
			return
		}
		select {
		case one <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		p, err := func() (agentapi.Passage, error) {
			defer func() { <-one }() // Inspect may wait for another node
			return n.passage(f)
		}()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		if n.Inspect != nil {
			n.Inspect(r.Context(), f, &p)
		}
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(p); err != nil {
			n.Log.Debug("failed to send response", "error", err)
		}
	})
}

// passage takes a flow through the table that the kernel has, and asks who waits for it.
func (n Node) passage(f agentapi.Flow) (agentapi.Passage, error) {
	flow := policy.Flow{Source: f.Source, Destination: f.Destination, Protocol: identity.Protocol(f.Protocol), Port: f.Port}
	all, err := n.Pass([]policy.Flow{flow})
	if err != nil {
		return agentapi.Passage{}, err
	}
	p, to := all[0], podAt(n.Pods(), f.Destination)
	p.Source = policy.Cluster{Nodes: n.Network().Nodes}.Shown(f.Source, f.Destination)
	p.Obstacles = n.Full()
	if !n.has(f.Source) && !n.has(f.Destination) {
		p.Obstacles = append(p.Obstacles, n.Firewalls()...)
	}
	if to != nil && !f.Via.IsValid() && n.external(f.Source) {
		check, err := n.checkDirect(f)
		if err != nil {
			return p, err
		}
		p.Checks = append(p.Checks, check)
	}
	waits := cni.Attachment{}
	if to != nil {
		waits = to.Attachment
	}
	if to == nil && !n.has(f.Destination) || flow.Protocol != identity.TCP && flow.Protocol != identity.UDP {
		return p, nil
	}
	listening, err := n.Listening(waits, f.Protocol, netip.AddrPortFrom(f.Destination, f.Port))
	if err != nil {
		n.Log.Debug("failed to list listening sockets", "error", err)
		return p, nil
	}
	p.Listening = &listening
	return p, nil
}

// has reports whether an address is the node's own.
func (n Node) has(address netip.Addr) bool {
	network := n.Network()
	return slices.ContainsFunc(network.Nodes, func(other policy.Node) bool {
		return other.Name == network.Node && slices.Contains(other.All(), address)
	})
}

// Pass takes flows through the table that the kernel has, as it is at one moment.
func (n Node) Pass(flows []policy.Flow) ([]agentapi.Passage, error) {
	all := n.Pods()
	seen := make([]compile.Attachment, len(all))
	for i, pod := range all {
		seen[i] = pod.Seen
	}
	out := make([]agentapi.Passage, len(flows))
	err := n.Look(func(t sim.Table) (err error) {
		paths := sim.Local(n.Network(), seen, t).At(time.Now())
		for i, f := range flows {
			from, to := podAt(all, f.Source), podAt(all, f.Destination)
			f.Hairpin = from != nil && from == to // what does not leave the pod nobody asks about
			if out[i].Passes, out[i].DroppedBy, err = paths.Passes(f); err != nil {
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

// podAt returns the pod that has an address, if one does.
func podAt(all []Pod, address netip.Addr) *Pod {
	i := slices.IndexFunc(all, func(p Pod) bool { return slices.Contains(p.Addresses, address) })
	if i < 0 {
		return nil
	}
	return &all[i]
}
