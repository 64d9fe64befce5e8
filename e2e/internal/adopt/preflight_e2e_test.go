//go:build e2e

package adopt

import (
	"encoding/json"
	"fmt"
	"slices"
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

const calicoDaemonSet = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: calico-node, namespace: kube-system}
spec:
  selector: {matchLabels: {app: calico}}
  template:
    metadata: {labels: {app: calico}}
    spec: {nodeSelector: {none: none}, containers: [{name: c, image: none}]}
`

// expectedProblem is a problem that the preflight must report: its code, a node that it must list (any node if empty),
// and a substring of its detail text.
type expectedProblem struct{ code, node, detail string }

func (c *testCluster) checkPreflight(code int, wanted []expectedProblem, args ...string) {
	c.T.Helper()
	type problem struct {
		Code, Detail, Remedy string
		Nodes                []string
	}
	var report struct{ Problems []problem }
	out := c.runKith(code, append([]string{"preflight", "-o", "json", "--image", c.image}, args...)...)
	c.Must(json.Unmarshal([]byte(out[strings.Index(out, "{"):]), &report))
	if len(wanted) == 0 && len(report.Problems) > 0 {
		c.T.Errorf("want no problems, got %+v", report.Problems)
	}
	for _, want := range wanted {
		if !slices.ContainsFunc(report.Problems, func(p problem) bool {
			return p.Code == want.code && strings.Contains(p.Detail, want.detail) && p.Remedy != "" && (want.node == "" || slices.Contains(p.Nodes, want.node))
		}) {
			c.T.Errorf("%+v is missing from %+v", want, report.Problems)
		}
	}
}

// TestPreflightFindsEachInjectedProblem checks that preflight finds no problem in a clean cluster and leaves nothing
// behind, and then that it finds each injected problem.
func TestPreflightFindsEachInjectedProblem(t *testing.T) {
	l := newTestCluster(t, 3, cluster.IPv4).withCheckoutBuild()
	l.waitForNodes()
	before := l.snapshot()
	l.checkPreflight(0, nil)
	l.checkSnapshotUnchanged("the preflight", before)
	l.interruptKith("Checking the cluster", "preflight", "--image", l.image)
	l.checkPreflight(0, nil)
	l.checkSnapshotUnchanged("a killed and a repeated preflight", before)

	cidr := l.MustKubectl("get", "node", l.nodeName(2), "-o", "jsonpath={.spec.podCIDR}")
	l.runOnNode(0, `echo '{"type":"bridge"}' | tee /etc/cni/net.d/00-other.conf > /etc/cni/net.d/99-other.conf
		ip route add blackhole `+cidr+`
		nft 'add table inet site; add chain inet site in { type filter hook input priority 0; }; add rule inet site in udp length > 1400 drop'`)
	l.runOnNode(1, `nft 'add table inet site; add chain inet site in { type filter hook input priority 0; }; add rule inet site in udp dport 51821 drop; add rule inet site in tcp dport 7950 drop'
		sed -i s,/opt/cni/bin,/usr/lib/cni, `+node.ConfigDir+`/containerd.toml
		printf '#!/bin/sh\nexec sleep 3600\n' > /tmp/idle; chmod +x /tmp/idle; mount --bind /tmp/idle `+node.BinDir+`/kube-proxy`)
	fixture.Must(t, l.Kill(l.nodeName(1), "kube-proxy"))
	l.runOnNode(2, "ip link set eth0 mtu 1300; nc -dklu 51820 >/dev/null 2>&1 &")
	l.apply(ciliumPolicy + "---" + overlappingNode)
	l.checkPreflight(1, []expectedProblem{
		{"OtherCNIConfig", l.nodeName(0), "00-other.conf instead of Kith's"},
		{"OtherCNIConfig", l.nodeName(0), "99-other.conf configures"},
		{"RouteConflict", l.nodeName(0), cidr},
		{"MTU", l.nodeName(1), "1500 bytes from these nodes do not reach node " + l.nodeName(0)},
		{"PortBlocked", l.nodeName(0), "UDP port 51821 of node " + l.nodeName(1)},
		{"PortBlocked", l.nodeName(2), "TCP port 7950 of node " + l.nodeName(1)},
		{"CNIDirectory", l.nodeName(1), "/usr/lib/cni"},
		{"KubeProxyMissing", l.nodeName(1), ""},
		{"MTU", l.nodeName(2), "MTU is 1300"},
		{"PortInUse", l.nodeName(2), "UDP port 51820"},
		{"PodCIDRRejected", "overlapping", "10.96.8.0/24"},
		{"PoliciesWillBeIgnored", "", "default/legacy"},
		{"PoliciesWillBeEnforced", "", "default/dormant"},
	})

	l.apply(calicoDaemonSet)
	l.runOnNode(1, "mount -t tmpfs none /dev/net")
	config := writeTempFile(t, "podCIDRs: [172.20.0.0/16]\nunderlay: {interface: bond9}\nwireguard: {implementation: userspace}")
	l.checkPreflight(1, []expectedProblem{
		{"OutageRequired", "", "Calico"},
		{"PodCIDRRejected", l.nodeName(2), cidr},
		{"UnderlayAddress", l.nodeName(0), "bond9"},
		{"KernelFeatureMissing", l.nodeName(1), "/dev/net/tun"},
	}, "--config", config)
	checkContains(t, l.runKith(1, "migrate", "--yes", "--image", l.image, "--config", config), "planned outage", "nothing was changed")
	if out, err := l.Kubectl(t.Context(), "get", "namespace", "kith-system"); !strings.Contains(fmt.Sprint(err), "NotFound") {
		t.Errorf("a failed preflight created the namespace: %s%v", out, err)
	}
}
