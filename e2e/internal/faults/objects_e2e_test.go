//go:build e2e

package faults

import (
	"fmt"
	"strings"
)

// Every pod and node listens on all of these ports. Unless stated otherwise, a comment says who may connect to a
// trusted pod on that port.
const (
	trustedPort     = 9000 + iota // allowed from trusted pods
	publicPort                    // allowed from all pods
	adminDeniedPort               // the NetworkPolicy allows all pods, but an Admin-tier policy denies untrusted pods
	// egress: the only port on which a trusted pod may reach anything but another trusted pod
	nodePort
	everyNodePort // denied, except while everyNodePolicy exists

	// Each of the next four ports is denied, except while the action of the same name allows it.
	networkPolicyPort
	clusterPolicyPort
	podLabelPort
	namespaceLabelPort

	firstPort, lastPort = trustedPort, namespaceLabelPort
)

const podTemplate = `
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: default, labels: {role: %[2]s, node: %[3]s}}
spec:
  nodeName: %[3]s
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  # Without a request, a busy node takes many seconds to start the sandbox.
  containers: [{name: idle, image: %[4]q, resources: {requests: {cpu: 50m}}}]
`

const basePolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: trusted, namespace: default}
spec:
  podSelector: {matchLabels: {role: trusted}}
  ingress:
  - {from: [{podSelector: {matchLabels: {role: trusted}}}], ports: [{port: %[1]d, protocol: UDP}, {port: %[1]d, protocol: TCP}]}
  - {from: [{podSelector: {}}], ports: [{port: %[2]d, protocol: UDP}, {port: %[3]d, protocol: UDP}]}
  - {from: [{podSelector: {matchLabels: {guest: "true"}}}], ports: [{port: %[5]d, protocol: UDP}]}
  - from: [{podSelector: {matchExpressions: [{key: role, operator: In, values: [trusted, untrusted]}]}}]
    ports: [{port: %[6]d, endPort: %[7]d, protocol: TCP}]
  egress:
  - to: [{podSelector: {matchLabels: {role: trusted}}}]
  - ports: [{port: %[4]d, protocol: UDP}]
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: deny-untrusted}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: trusted}}}}
  ingress:
  - action: Deny
    from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: untrusted}}}}]
    protocols: [{udp: {destinationPort: {number: %[3]d}}}]
`

const namespaceLabelPolicy = `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: open-%[1]s, namespace: default}
spec:
  podSelector: {matchLabels: {role: trusted, node: %[1]s}}
  ingress: [{from: [{namespaceSelector: {matchLabels: {open-%[1]s: "true"}}}], ports: [{port: %[2]d, protocol: UDP}]}]
`

const extraNetworkPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-%[1]s, namespace: default}
spec:
  podSelector: {matchLabels: {role: trusted, node: %[2]s}}
  ingress: [{from: [{podSelector: {matchLabels: {node: %[1]s}}}], ports: [{port: %[3]d, protocol: UDP}]}]
`

const extraClusterPolicy = `
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: from-%[1]s}
spec:
  tier: Admin
  priority: 5
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: trusted, node: %[2]s}}}}
  ingress:
  - action: Accept
    from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {node: %[1]s}}}}]
    protocols: [{udp: {destinationPort: {number: %[3]d}}}]
`

func renderPolicies(nodes []*node) string {
	var b strings.Builder
	fmt.Fprintf(&b, basePolicies, trustedPort, publicPort, adminDeniedPort, nodePort, podLabelPort, firstHeldPort, lastHeldPort)
	for _, n := range nodes {
		fmt.Fprintf(&b, namespaceLabelPolicy, n.name, namespaceLabelPort)
	}
	return b.String()
}

// addFlows defines the traffic. Each denied flow from an untrusted pod has an allowed control flow to publicPort
// between the same pods.
func addFlows(t *trafficGenerator, nodes []*node) {
	for _, a := range nodes {
		for _, b := range nodes {
			t.addFlow(allowed, udp, a.untrustedPod, b.trustedPod, publicPort)
			// denied by the trusted pod's ingress rules
			t.addFlow(denied, udp, a.untrustedPod, b.trustedPod, trustedPort)
			// denied by the Admin-tier policy, which matches the client's labels
			t.addFlow(denied, udp, a.untrustedPod, b.trustedPod, adminDeniedPort)
			// denied by the trusted pod's egress rules
			t.addFlow(denied, udp, a.trustedPod, b.untrustedPod, trustedPort)
			if a != b {
				t.addFlow(allowed, udp, a.trustedPod, b.trustedPod, trustedPort)
				t.addFlow(allowed, udp, a.hostNetwork, b.hostNetwork, nodePort)
			}
		}
		t.addFlow(denied, udp, a.untrustedPod, a.trustedPod, everyNodePort)
		b := a.next
		t.addFlow(allowed, udp, a.trustedPod, b.hostNetwork, nodePort)
		t.addFlow(allowed, udp, a.hostNetwork, b.untrustedPod, publicPort)
		t.addFlow(allowed, tcp, a.trustedPod, b.trustedPod, trustedPort)
		t.addFlow(allowed, tcp, a.hostNetwork, b.hostNetwork, nodePort)
		for port := uint16(networkPolicyPort); port <= lastPort; port++ {
			t.addFlow(denied, udp, a.untrustedPod, b.trustedPod, port)
		}
	}
}
