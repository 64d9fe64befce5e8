//go:build e2e

package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
)

// nodeLocalDNSIP is the address of NodeLocal DNSCache on every node.
const nodeLocalDNSIP = "169.254.20.10"

// nodeLocalPods defines a host-network DNS cache, and a pod on the same node that uses only this cache.
const nodeLocalPods = `
apiVersion: v1
kind: ConfigMap
metadata: {name: cache, namespace: tiers}
data:
  Corefile: |
    .:53 {
        errors
        forward . CLUSTER-DNS
    }
---
apiVersion: v1
kind: Pod
metadata: {name: cache, namespace: tiers}
spec:
  nodeName: NODE
  hostNetwork: true
  dnsPolicy: Default
  terminationGracePeriodSeconds: 1
  containers:
  - name: cache
    image: ` + artifacts.CoreDNSImage + `
    args: [-conf, /etc/coredns/Corefile]
    volumeMounts: [{name: config, mountPath: /etc/coredns, readOnly: true}]
  volumes: [{name: config, configMap: {name: cache}}]
---
apiVersion: v1
kind: Pod
metadata: {name: cached, namespace: tiers, labels: {app: cached}}
spec:
  nodeName: NODE
  dnsPolicy: None
  dnsConfig: {nameservers: [` + nodeLocalDNSIP + `]}
  terminationGracePeriodSeconds: 1
  containers:
  - {name: client, image: "` + artifacts.AgnhostImage + `", args: [pause]}
`

const nodeLocalRules = `egress:
  - {action: Accept, to: [{networks: [` + nodeLocalDNSIP + `/32]}]}
  - {action: Accept, to: [{domainNames: [allowed.tiers.svc.cluster.local]}], protocols: [{tcp: {destinationPort: {number: 8080}}}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0]}]}`

// checkNodeLocalDNS checks that egress policies apply to queries to a node-local DNS cache, and that domain rules learn
// IPs from its responses. It requires the pods of TestDomainPolicyAllowsOnlyResolvedNames.
func checkNodeLocalDNS(ctx context.Context, t *testing.T) {
	node := sharedCluster.Members[len(sharedCluster.Members)-1].Name
	setUpNodeLocalDNS(t, node)
	dns := strings.TrimSpace(kubectl(ctx, t, "-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}"))
	applyYAML(ctx, t, strings.NewReplacer("NODE", node, "CLUSTER-DNS", dns).Replace(nodeLocalPods))
	kubectlInTiers(ctx, t, "wait", "--for=condition=Ready", "pod/cache", "pod/cached", "--timeout=600s")
	const allowed, other = "allowed.tiers.svc.cluster.local.:8080", "other.tiers.svc.cluster.local.:8080"
	for _, step := range []struct {
		name, rules   string
		wantReachable map[string]bool // whether each name must be reachable
	}{
		{"all is accepted", `egress: [{action: Accept, to: [{networks: [0.0.0.0/0]}]}]`, map[string]bool{allowed: true, other: true}},
		{"the cache is denied", `egress: [{action: Deny, to: [{networks: [` + nodeLocalDNSIP + `/32]}]}]`, map[string]bool{allowed: false}},
		{"one name is accepted", nodeLocalRules, map[string]bool{allowed: true, other: false}},
	} {
		applyYAML(ctx, t, clusterPolicyYAML("cached", "Admin", "cached", step.rules))
		for name, want := range step.wantReachable {
			if !awaitReachability(ctx, t, "cached", name, want) {
				t.Errorf("%s: %s: got reachable %t, want the opposite", step.name, name, !want)
			}
		}
	}
}

// setUpNodeLocalDNS adds the DNS cache's IP to a node, with the iptables rules by which NodeLocal DNSCache bypasses
// conntrack.
func setUpNodeLocalDNS(t *testing.T, node string) {
	t.Helper()
	run := func(command string) {
		t.Helper()
		runOnNode(t, node, strings.Fields(command)...)
	}
	run("ip address add " + nodeLocalDNSIP + "/32 dev lo")
	t.Cleanup(func() { run("ip address del " + nodeLocalDNSIP + "/32 dev lo") })
	for _, protocol := range []string{"udp", "tcp"} {
		queries, responses := "-p "+protocol+" -d "+nodeLocalDNSIP+" --dport 53 -j ", "-p "+protocol+" -s "+nodeLocalDNSIP+" --sport 53 -j "
		for _, r := range []struct{ table, chain, rule string }{
			{"raw", "PREROUTING", queries + "CT --notrack"}, {"raw", "OUTPUT", responses + "CT --notrack"},
			{"filter", "INPUT", queries + "ACCEPT"}, {"filter", "OUTPUT", responses + "ACCEPT"},
		} {
			run("iptables -w -t " + r.table + " -I " + r.chain + " " + r.rule)
			t.Cleanup(func() { run("iptables -w -t " + r.table + " -D " + r.chain + " " + r.rule) })
		}
	}
}
