package agent

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// TestRuleMatchingNothingDoesNotAllowAll covers CVE-2025-64715, in which a list that resolved to nothing was treated as
// no restriction.
func TestRuleMatchingNothingDoesNotAllowAll(t *testing.T) {
	for name, ingress := range map[string]string{
		"no rules":                             `[]`,
		"a selector that matches no pod":       `[{from: [{podSelector: {matchLabels: {app: nobody}}}]}]`,
		"a selector that matches no namespace": `[{from: [{namespaceSelector: {matchLabels: {team: green}}}]}]`,
		"an undefined port name":               `[{ports: [{port: nosuch}]}]`,
		"an ipBlock that is entirely excepted": `[{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.0.0.0/9, 10.128.0.0/9]}}]}]`,
	} {
		t.Run(name, func(t *testing.T) {
			newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress], ingress: `+ingress+`}
`).expectDenied("10.244.1.10 > 10.244.1.11 TCP 80", "10.244.2.10 > 10.244.1.11 TCP 80", "203.0.113.1 > 10.244.1.11 TCP 80", "fd00:2::10 > fd00:1::11 UDP 53")
		})
	}
	for name, ingress := range map[string]string{"an empty rule": `[{}]`, "empty lists in a rule": `[{from: [], ports: []}]`} {
		t.Run(name, func(t *testing.T) {
			newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {}, ingress: `+ingress+`}
`).expectAllowed("10.244.2.10 > 10.244.1.11 TCP 80", "203.0.113.1 > 10.244.1.11 ICMP 0")
		})
	}
}

// TestPodLabelsCannotForgeNamespace covers CVE-2023-39347, in which labels that a pod's owner can set changed the
// namespace that policies attributed to the pod.
func TestPodLabelsCannotForgeNamespace(t *testing.T) {
	newSimCluster(t, podManifests+`
---
kind: Pod
metadata:
  namespace: b
  name: forger
  labels:
    app: forger
    team: red
    kubernetes.io/metadata.name: a
    io.kubernetes.pod.namespace: a
    io.cilium.k8s.namespace.labels.team: red
    kith.network/namespace: a
status: {podIPs: [{ip: 10.244.2.66}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: by-name}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: a}}}]}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: by-label}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: red}}, podSelector: {}}]}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: by-both}
spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: red}}, podSelector: {matchLabels: {app: forger}}}]}]}
`).expectDenied("10.244.2.66 > 10.244.1.11 TCP 80", "10.244.2.66 > 10.244.1.10 TCP 80")
}

// TestEgressAllowDoesNotBypassIngress covers CVE-2022-0567, in which the sender's egress policy disabled the receiver's
// ingress policy.
func TestEgressAllowDoesNotBypassIngress(t *testing.T) {
	newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: web-may-send}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: db-takes-nothing}
spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress]}
---
kind: NetworkPolicy
metadata: {namespace: b, name: web-takes-nothing}
spec: {podSelector: {}, policyTypes: [Ingress]}
`).expectDenied("10.244.1.10 > 10.244.1.11 TCP 80", "10.244.1.10 > 10.244.2.10 TCP 80", "fd00:1::10 > fd00:1::11 TCP 80")
}

// TestPolicyAppliesBetweenPodsOnSameNode checks that policies also filter packets that never leave the node.
func TestPolicyAppliesBetweenPodsOnSameNode(t *testing.T) {
	newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: blue}}}]}]}
`).expectDenied("10.244.1.10 > 10.244.1.11 TCP 80", "fd00:1::10 > fd00:1::11 UDP 53")
}

// TestPortRangeMatchesAllPortsUpToEndPort checks that a port range (KEP-2079) matches all its ports, not only the
// first.
func TestPortRangeMatchesAllPortsUpToEndPort(t *testing.T) {
	r := newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 8000, endPort: 8100}]}]}
`)
	r.expectAllowed("10.244.2.10 > 10.244.1.11 TCP 8000", "10.244.2.10 > 10.244.1.11 TCP 8050", "10.244.2.10 > 10.244.1.11 TCP 8100")
	r.expectDenied("10.244.2.10 > 10.244.1.11 TCP 7999", "10.244.2.10 > 10.244.1.11 TCP 8101", "10.244.2.10 > 10.244.1.11 UDP 8050")
}

// TestIPBlockExceptRangesStayDenied checks that the except ranges of an ipBlock stay denied, unless another policy
// allows them.
func TestIPBlockExceptRangesStayDenied(t *testing.T) {
	const block = podManifests + `
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.244.2.0/25, 10.9.0.0/16]}}]}]}
`
	r := newSimCluster(t, block)
	r.expectAllowed("10.244.1.10 > 10.244.1.11 TCP 80", "10.8.255.255 > 10.244.1.11 TCP 80", "10.10.0.0 > 10.244.1.11 TCP 80")
	r.expectDenied("10.244.2.10 > 10.244.1.11 TCP 80", "10.9.0.0 > 10.244.1.11 TCP 80", "10.9.255.255 > 10.244.1.11 TCP 80", "11.0.0.0 > 10.244.1.11 TCP 80")
	newSimCluster(t, block+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: q}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{ipBlock: {cidr: 10.9.7.0/24}}]}]}
`).expectAllowed("10.9.7.1 > 10.244.1.11 TCP 80")
}

func TestPeersOfOneRuleDoNotGetPortsOfAnother(t *testing.T) {
	r := newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
    - {from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 80}]}
    - {from: [{namespaceSelector: {matchLabels: {team: blue}}}], ports: [{port: 443}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: q}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{ipBlock: {cidr: 203.0.113.0/24}}], ports: [{port: 22}]}]}
`)
	r.expectAllowed("10.244.1.10 > 10.244.1.11 TCP 80", "10.244.2.10 > 10.244.1.11 TCP 443", "203.0.113.1 > 10.244.1.11 TCP 22")
	r.expectDenied("10.244.1.10 > 10.244.1.11 TCP 443", "10.244.2.10 > 10.244.1.11 TCP 80", "10.244.1.10 > 10.244.1.11 TCP 22", "203.0.113.1 > 10.244.1.11 TCP 80")
}

// TestICMPIsAllowedOnlyByRulesWithoutPorts checks that even a rule for all TCP and UDP ports denies ICMP.
func TestICMPIsAllowedOnlyByRulesWithoutPorts(t *testing.T) {
	r := newSimCluster(t, podManifests+`
---
kind: NetworkPolicy
metadata: {namespace: a, name: p}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 1, endPort: 65535}, {port: 1, endPort: 65535, protocol: UDP}]}]}
---
kind: NetworkPolicy
metadata: {namespace: a, name: q}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: db}}}]}]}
`)
	r.expectDenied("10.244.2.10 > 10.244.1.11 ICMP 0", "fd00:2::10 > fd00:1::11 ICMPv6 0", "10.244.2.10 > 10.244.1.10 ICMP 0")
	r.expectAllowed("10.244.1.11 > 10.244.1.10 ICMP 0")
}

// TestReusedPodIPDoesNotInheritOldIdentity checks that when a new pod reuses a deleted pod's IP, remote nodes do not
// give it the deleted pod's access, in whichever order the events arrive.
func TestReusedPodIPDoesNotInheritOldIdentity(t *testing.T) {
	const policy = `
---
kind: NetworkPolicy
metadata: {namespace: b, name: p}
spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: db}}}]}]}
`
	r := newSimCluster(t, podManifests+policy)
	r.expectAllowed("10.244.1.11 > 10.244.2.10 TCP 80")
	in := compiletest.NodeInput(r.cluster, "node2")
	old := in.Pods[1]
	fresh := identity.Pod{
		Namespace: "a", Name: "fresh", UID: "fresh", Created: time.Unix(1, 0), Labels: map[string]string{"app": "web"},
		Addresses: []netip.Addr{old.Addresses[0]},
	}
	for name, events := range map[string][]func(*compile.Compiler){
		"in order":      {func(c *compile.Compiler) { c.DeletePod(old.Key()) }, func(c *compile.Compiler) { c.PutPod(fresh) }},
		"reversed":      {func(c *compile.Compiler) { c.PutPod(fresh) }, func(c *compile.Compiler) { c.DeletePod(old.Key()) }},
		"never deleted": {func(c *compile.Compiler) { c.PutPod(fresh) }},
	} {
		t.Run(name, func(t *testing.T) {
			c := compile.NewCompiler()
			c.SetNetwork(in.Network)
			c.ReplaceNamespaces(in.Namespaces)
			c.ReplacePods(in.Pods)
			c.ReplacePolicies(in.Policies)
			c.ReplaceAttachments(in.Attachments)
			for _, event := range events {
				event(c)
			}
			packet := sim.Packet{
				In: compile.Devices[0], Out: in.Attachments[0].Interface, Source: old.Addresses[0], Destination: netip.MustParseAddr("10.244.2.10"),
				Protocol: 6, TCPFlags: 2, Ports: &sim.Ports{Source: 40000, Destination: 80},
				Conn: sim.Conn{State: ruleset.StateNew, ClientIP: old.Addresses[0], ServerIP: netip.MustParseAddr("10.244.2.10")},
			}
			if got, err := sim.EvaluateHook(compiletest.MemoryTable(c.Ruleset()), "forward", packet); err != nil || !got.Dropped {
				t.Errorf("got delivered (error %v), want dropped", err)
			}
		})
	}
}

// TestTerminatingPodSendsNoCleartext covers CVE-2025-32793, in which a terminating pod's packets left the node
// unencrypted. With or without an attachment, a pod's packets must leave through the mesh or be dropped.
func TestTerminatingPodSendsNoCleartext(t *testing.T) {
	r := newSimCluster(t, podManifests)
	in := compiletest.NodeInput(r.cluster, "node1")
	for name, attachments := range map[string][]compile.Attachment{"attached": in.Attachments, "attachment deleted": nil} {
		t.Run(name, func(t *testing.T) {
			in.Attachments = attachments
			rules := compiletest.Compile(in)
			for _, to := range []string{"10.244.2.10", "10.244.2.99"} {
				packet := sim.Packet{Out: "eth0", Source: netip.MustParseAddr("10.244.1.10"), Destination: netip.MustParseAddr(to), Protocol: 17, Ports: &sim.Ports{Source: 1, Destination: 2}}
				if got, err := sim.EvaluateHook(compiletest.MemoryTable(rules), "postrouting", packet); err != nil || !got.Dropped {
					t.Errorf("to %s: got an unencrypted packet (error %v), want dropped", to, err)
				}
			}
			away := sim.Packet{Out: "eth0", Source: netip.MustParseAddr("10.244.1.10"), Destination: netip.MustParseAddr("203.0.113.1"), Protocol: 17}
			if got, err := sim.EvaluateHook(compiletest.MemoryTable(rules), "postrouting", away); err != nil || !got.Dropped {
				t.Errorf("to an external host: got a packet with the pod's IP (error %v), want dropped", err)
			}
		})
	}
}

// TestPriorityOrderIsPreservedWithManyPolicies covers CVE-2026-25804, in which a large number of priorities put a rule
// in the wrong position.
func TestPriorityOrderIsPreservedWithManyPolicies(t *testing.T) {
	var manifests strings.Builder
	manifests.WriteString(podManifests)
	for priority := 0; priority <= 1000; priority += 8 {
		action := "Deny"
		if priority > 0 {
			action = "Accept"
		}
		fmt.Fprintf(&manifests, `
---
kind: ClusterNetworkPolicy
metadata: {name: p%d}
spec:
  tier: Admin
  priority: %d
  subject: {namespaces: {matchLabels: {team: red}}}
  ingress: [{action: %s, from: [{namespaces: {}}]}]
`, priority, priority, action)
	}
	newSimCluster(t, manifests.String()).expectDenied("10.244.1.10 > 10.244.1.11 TCP 80", "10.244.2.10 > 10.244.1.11 UDP 53", "fd00:2::10 > fd00:1::11 TCP 80")
}
