//go:build e2e

package preflight

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

const ciliumPolicy = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumnetworkpolicies.cilium.io}
spec:
  group: cilium.io
  scope: Namespaced
  names: {kind: CiliumNetworkPolicy, plural: ciliumnetworkpolicies}
  versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: legacy, namespace: default}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dormant, namespace: default}
spec: {podSelector: {}}
`

// overlappingNode is a Node without a kubelet, whose pod CIDR is inside the Service CIDR.
const overlappingNode = `
apiVersion: v1
kind: Node
metadata: {name: overlapping}
spec: {podCIDR: 10.96.8.0/24, podCIDRs: [10.96.8.0/24]}
`

// TestPreflightFindsEachInjectedProblem checks that preflight finds no problem in a clean cluster and leaves nothing
// behind, and then that it finds each injected problem.
func TestPreflightFindsEachInjectedProblem(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "preflt", Nodes: 3})
	before := l.Snapshot()
	l.CheckPreflight(0, nil)
	l.CheckSnapshotUnchanged("the preflight", before)
	l.InterruptKith("Checking the cluster", "preflight", "--image", l.Image)
	l.CheckPreflight(0, nil)
	l.CheckSnapshotUnchanged("a killed and a repeated preflight", before)

	cidr := l.MustKubectl("get", "node", l.NodeName(2), "-o", "jsonpath={.spec.podCIDR}")
	l.RunOnNode(0, `echo '{"type":"bridge"}' | tee /etc/cni/net.d/00-other.conf > /etc/cni/net.d/99-other.conf
		ip route add blackhole `+cidr+`
		nft 'add table inet site; add chain inet site in { type filter hook input priority 0; }; add rule inet site in udp length > 1400 drop'`)
	l.RunOnNode(1, `nft 'add table inet site; add chain inet site in { type filter hook input priority 0; }; add rule inet site in udp dport 51821 drop; add rule inet site in tcp dport 7950 drop'
		sed -i s,/opt/cni/bin,/usr/lib/cni, `+node.ConfigDir+`/containerd.toml
		printf '#!/bin/sh\nexec sleep 3600\n' > /tmp/idle; chmod +x /tmp/idle; mount --bind /tmp/idle `+node.BinDir+`/kube-proxy`)
	fixture.Must(t, l.Kill(l.NodeName(1), "kube-proxy"))
	l.RunOnNode(2, "ip link set eth0 mtu 1300; nc -dklu 51820 >/dev/null 2>&1 &")
	l.MustApply(ciliumPolicy + "---" + overlappingNode)
	l.CheckPreflight(1, []fixture.ExpectedProblem{
		{Code: "OtherCNIConfig", Node: l.NodeName(0), Detail: "00-other.conf instead of Kith's"},
		{Code: "OtherCNIConfig", Node: l.NodeName(0), Detail: "99-other.conf configures"},
		{Code: "RouteConflict", Node: l.NodeName(0), Detail: cidr},
		{Code: "MTU", Node: l.NodeName(1), Detail: "1500 bytes from these nodes do not reach node " + l.NodeName(0)},
		{Code: "PortBlocked", Node: l.NodeName(0), Detail: "UDP port 51821 of node " + l.NodeName(1)},
		{Code: "PortBlocked", Node: l.NodeName(2), Detail: "TCP port 7950 of node " + l.NodeName(1)},
		{Code: "CNIDirectory", Node: l.NodeName(1), Detail: "/usr/lib/cni"},
		{Code: "KubeProxyMissing", Node: l.NodeName(1)},
		{Code: "MTU", Node: l.NodeName(2), Detail: "MTU is 1300"},
		{Code: "PortInUse", Node: l.NodeName(2), Detail: "UDP port 51820"},
		{Code: "PodCIDRRejected", Node: "overlapping", Detail: "10.96.8.0/24"},
		{Code: "PoliciesWillBeIgnored", Detail: "default/legacy"},
		{Code: "PoliciesWillBeEnforced", Detail: "default/dormant"},
	})

	l.MustApply(fixture.CalicoDaemonSet)
	l.RunOnNode(1, "mount -t tmpfs none /dev/net")
	config := fixture.WriteTempFile(t, "podCIDRs: [172.20.0.0/16]\nunderlay: {interface: bond9}\nwireguard: {implementation: userspace}")
	l.CheckPreflight(1, []fixture.ExpectedProblem{
		{Code: "OutageRequired", Detail: "Calico"},
		{Code: "PodCIDRRejected", Node: l.NodeName(2), Detail: cidr},
		{Code: "UnderlayAddress", Node: l.NodeName(0), Detail: "bond9"},
		{Code: "KernelFeatureMissing", Node: l.NodeName(1), Detail: "/dev/net/tun"},
	}, "--config", config)
	fixture.CheckContains(t, l.RunKith(1, "migrate", "--yes", "--image", l.Image, "--config", config), "planned outage", "nothing was changed")
	if out, err := l.Kubectl(t.Context(), "get", "namespace", "kith-system"); !strings.Contains(fmt.Sprint(err), "NotFound") {
		t.Errorf("a failed preflight created the namespace: %s%v", out, err)
	}
}
