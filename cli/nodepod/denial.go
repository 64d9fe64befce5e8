package nodepod

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/policy"
)

// readPolicies returns the cluster's enforced policies and the objects that they select. If it cannot read them, it
// returns a cluster without policies, so that a failed connection counts as a failure.
func (r *Runner) readPolicies(ctx context.Context) policy.Cluster {
	snapshot, err := r.client.Snapshot(ctx, r.namespace)
	if err != nil {
		return policy.Cluster{}
	}
	found, err := manifest.Read(manifest.LiveSource(snapshot.Manifests()))
	if err != nil {
		return policy.Cluster{}
	}
	return found.Cluster
}

// failedServers returns the servers that a client's termination message names.
func failedServers(servers []netip.AddrPort, message string) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(servers), func(server netip.AddrPort) bool {
		return !slices.Contains(strings.Fields(message), server.String()+":")
	})
}

// policyDenial returns the reason for which policies deny a client pod's connections to all of the servers. It returns
// "" if they allow at least one.
func policyDenial(c policy.Cluster, client *corev1.Pod, servers []netip.AddrPort) (reason string) {
	// Add the client to the snapshot, which lacks it because it has exited. Remove any pod that has reused its IP.
	source := identity.Pod{Namespace: client.Namespace, Name: client.Name, Labels: client.Labels, Node: client.Spec.NodeName, Addresses: podIPs(client)}
	c.Pods = append(slices.DeleteFunc(slices.Clone(c.Pods), func(p identity.Pod) bool {
		return slices.ContainsFunc(p.Addresses, func(ip netip.Addr) bool { return slices.Contains(source.Addresses, ip) })
	}), source)
	for _, server := range servers {
		i := slices.IndexFunc(source.Addresses, func(ip netip.Addr) bool { return ip.Is4() == server.Addr().Is4() })
		if i < 0 {
			return ""
		}
		verdict := policy.Decide(c, policy.Flow{Source: source.Addresses[i], Destination: server.Addr(), Protocol: identity.TCP, Port: server.Port()})
		switch {
		case verdict.Allowed:
			return ""
		case !verdict.Egress.Allowed:
			reason = verdict.Egress.Reason
		default:
			reason = verdict.Ingress.Reason
		}
	}
	return reason
}

func podIPs(pod *corev1.Pod) (ips []netip.Addr) {
	for _, text := range pod.Status.PodIPs {
		if ip, err := netip.ParseAddr(text.IP); err == nil {
			ips = append(ips, ip)
		}
	}
	return ips
}

// echoAddresses returns the addresses on which a server pod listens.
func echoAddresses(pod *corev1.Pod) (addresses []netip.AddrPort) {
	for _, ip := range podIPs(pod) {
		addresses = append(addresses, netip.AddrPortFrom(ip, echo.Port))
	}
	return addresses
}
