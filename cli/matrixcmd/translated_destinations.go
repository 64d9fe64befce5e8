package matrixcmd

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// rejectServiceIPs returns an error if a destination is the IP of one of the cluster's Services, because policies see
// only the backends' IPs. It queries the API server, because a snapshot has no Services. For those in manifests, see
// endpointForIP.
func (p Printer) rejectServiceIPs(ctx context.Context, r lookup.Resolver, found manifest.Manifests, destinations ...string) error {
	var unknown []netip.Addr
	for _, text := range destinations {
		ip, err := netip.ParseAddr(text)
		isPod := func(e matrix.Endpoint) bool { return slices.Contains(e.Addresses, ip) }
		if err == nil && !isNodeIP(found.Cluster, ip) && !slices.ContainsFunc(found.Endpoints, isPod) {
			unknown = append(unknown, ip)
		}
	}
	if r.Client == nil || len(unknown) == 0 {
		return nil
	}
	services, err := r.ServicesByIP(ctx)
	if err != nil {
		fmt.Fprintf(p.Notes, "warning: not checked: whether a destination is a Service's IP, whose verdict would be wrong (%v)\n", err)
	}
	for _, ip := range unknown {
		if s, isService := services[ip]; isService {
			return fmt.Errorf("%s: belongs to Service %s/%s; policies apply to its backend pods and target ports: use %[2]s/svc/%[3]s", ip, s.Namespace, s.Name)
		}
	}
	return nil
}

// noteNodePorts prints a note if a destination is a node, which may forward the port to a pod.
func (p Printer) noteNodePorts(c policy.Cluster, destinations []matrix.Endpoint) {
	if slices.ContainsFunc(destinations, func(e matrix.Endpoint) bool {
		return e.Namespace == "" && !e.IsAPIServer() && len(e.Addresses) > 0 && isNodeIP(c, e.Addresses[0])
	}) {
		fmt.Fprintln(p.Notes, "note: a node's port is evaluated as its own; for a NodePort, hostPort or load balancer on the node, use kith why")
	}
}

func isNodeIP(c policy.Cluster, ip netip.Addr) bool {
	return slices.ContainsFunc(c.Nodes, func(n policy.Node) bool { return slices.Contains(n.IPsForAction(policy.Deny), ip) })
}
