package diffcmd

import (
	"slices"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/matrix"
)

// hostNetworkChanges returns a Change for each workload that starts or stops using hostNetwork. No policy applies to a
// hostNetwork pod.
func hostNetworkChanges(before, after manifest.Manifests) (out []Change) {
	const host, pod = "it uses hostNetwork, so no policy selects it and peers see its node's IP", "it is on the pod network, where policies apply"
	all := []diff.PortRange{{Protocol: identity.TCP, Last: 65535}, {Protocol: identity.UDP, Last: 65535}, {Protocol: identity.SCTP, Last: 65535}, {}}
	add := func(e matrix.Endpoint, was, now string) {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			c := newChange(diff.Line{Allowed: now == host, Direction: d, Ports: all}, []string{e.Name}, []string{"anywhere"})
			c.Causes, c.Partial = []changeCause{{d.String(), was, now}}, now == pod
			out = append(out, c)
		}
	}
	has := func(endpoints []matrix.Endpoint, e matrix.Endpoint) bool {
		return slices.ContainsFunc(endpoints, func(other matrix.Endpoint) bool { return other.Name == e.Name })
	}
	for _, e := range after.HostNetworkEndpoints {
		switch {
		case has(before.HostNetworkEndpoints, e):
		case has(before.Endpoints, e):
			add(e, pod, host)
		default:
			add(e, diff.Cause{Absent: true}.String(), host)
		}
	}
	for _, e := range before.HostNetworkEndpoints {
		if has(after.Endpoints, e) {
			add(e, host, pod)
		}
	}
	return out
}
