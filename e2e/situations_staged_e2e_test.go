//go:build e2e

package e2e

import (
	"fmt"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

// scenarioPods returns the manifests of all scenarios' pods. Most serve TCP port 8080, named "web", and UDP port 8081.
func situationsPods() string {
	const (
		image    = `image: "` + artifacts.AgnhostImage + `", `
		nameless = image + "args: [netexec, --http-port=8080, --udp-port=8081]"
		usual    = nameless + ", ports: [{name: web, containerPort: 8080}]"
	)
	var b strings.Builder
	for _, p := range []struct{ node, namespace, names, container, spec string }{
		{"NEAR", "why-other", "guest", usual, ""},
		{"NEAR", "why", "front caged roamer", usual, ""},
		{"FAR", "why", "back shut api pair-0 vault base", usual, ""},
		{"FAR", "why", "pair-1", nameless, ""},
		{"FAR", "why", "sick", usual + ", readinessProbe: {tcpSocket: {port: 9}}", ""},
		{"FAR", "why", "lost", `image: "nobody/has:this", imagePullPolicy: Never`, ""},
		{"FAR", "why", "done", image + "args: [help]", "restartPolicy: Never"},
		{"NEAR", "why", "host", image + "args: [netexec, --http-port=18080, --udp-port=18081]", "hostNetwork: true"},
	} {
		for _, name := range strings.Fields(p.names) {
			app, _, _ := strings.Cut(name, "-")
			fmt.Fprintf(&b, `
---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s, labels: {app: %s}}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  tolerations: [{operator: Exists}]
  containers: [{name: c, %s}]
  %s
`, name, p.namespace, app, p.node, p.container, p.spec)
		}
	}
	return b.String() + `
---
# It has ended, and another pod has its address. No kubelet takes it.
apiVersion: v1
kind: Pod
metadata: {name: former, namespace: why, labels: {app: shut, former: ""}}
spec: {schedulingGates: [{name: kith.example/never}], containers: [{name: c, image: none}]}
---
# It waits for a node, and the API server lists it in JSON that is no YAML. Neither may keep kith from reading the cluster.
apiVersion: v1
kind: Pod
metadata: {name: waiting, namespace: why, labels: {app: lost}, annotations: {odd: "\x7f {{ .Values.odd }}"}}
spec: {schedulingGates: [{name: kith.example/never}], containers: [{name: c, image: none}]}
`
}

// scenarioServices defines the Services of the scenarios. "good" forwards to port 8080 of the pod "back", and each
// other Service differs from it in one respect.
const situationsServices = `
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: good, namespace: why}, spec: {selector: {app: back}, ports: [{port: 80, targetPort: web}]}}
- {apiVersion: v1, kind: Service, metadata: {name: deaf, namespace: why}, spec: {selector: {app: back}, ports: [{port: 80, targetPort: 8099}]}}
- {apiVersion: v1, kind: Service, metadata: {name: typo, namespace: why}, spec: {selector: {app: back}, ports: [{port: 80, targetPort: wbe}]}}
- {apiVersion: v1, kind: Service, metadata: {name: lone, namespace: why}, spec: {selector: {app: none}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: sick, namespace: why}, spec: {selector: {app: sick}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: v1, kind: Service, metadata: {name: shut, namespace: why}, spec: {selector: {app: shut}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: v1, kind: Service, metadata: {name: heads, namespace: why}, spec: {clusterIP: None, selector: {app: back}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: v1, kind: Service, metadata: {name: near, namespace: why}, spec: {internalTrafficPolicy: Local, selector: {app: back}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: v1, kind: Service, metadata: {name: nodes, namespace: why}, spec: {type: NodePort, selector: {app: back}, ports: [{port: 80, targetPort: 8080, nodePort: 30977}]}}
- {apiVersion: v1, kind: Service, metadata: {name: keeps, namespace: why}, spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: back}, ports: [{port: 80, targetPort: 8080, nodePort: 30978}]}}
- {apiVersion: v1, kind: Service, metadata: {name: guarded, namespace: why}, spec: {type: NodePort, selector: {app: api}, ports: [{port: 80, targetPort: 8080, nodePort: 30979}]}}
`

// scenarioPolicies defines NetworkPolicies, named after the pods that they isolate, and ClusterNetworkPolicies with the
// prefix "why-".
const situationsPolicies = `
---
apiVersion: v1
kind: List
items:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: shut, namespace: why}
  spec: {podSelector: {matchLabels: {app: shut}}, policyTypes: [Ingress]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: shut-but-for-nobody, namespace: why}
  spec: {podSelector: {matchLabels: {app: shut}}, ingress: [{from: [{podSelector: {matchLabels: {app: nobody}}}]}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: api, namespace: why}
  spec:
    podSelector: {matchLabels: {app: api}}
    ingress:
    - {from: [{podSelector: {matchLabels: {app: front}}}], ports: [{port: web}]}
    - {from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why-other}}, podSelector: {matchLabels: {app: guest}}}], ports: [{port: 8080, endPort: 8090}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: pair, namespace: why}
  spec: {podSelector: {matchLabels: {app: pair}}, ingress: [{ports: [{port: web}]}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: vault, namespace: why}
  spec: {podSelector: {matchLabels: {app: vault}}, ingress: [{from: [{podSelector: {matchLabels: {app: back}}}]}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: caged, namespace: why}
  spec:
    podSelector: {matchLabels: {app: caged}}
    policyTypes: [Egress]
    egress:
    - {to: [{podSelector: {matchLabels: {app: back}}}], ports: [{port: 8080}]}
    - {to: [{ipBlock: {cidr: 0.0.0.0/0, except: [OUTSIDE/32]}}], ports: [{port: 443}]}
- apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: why-first}
  spec:
    tier: Admin
    priority: 10
    subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchExpressions: [{key: app, operator: In, values: [shut, vault]}]}}}
    ingress:
    - {action: Accept, from: [{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why-other}}, podSelector: {matchLabels: {app: guest}}}}]}
- apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: why-second}
  spec:
    tier: Admin
    priority: 20
    subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchLabels: {app: vault}}}}
    ingress:
    - {name: not-mine, action: Pass, from: [{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchExpressions: [{key: app, operator: In, values: [back, pair]}]}}}]}
    - {name: all-others, action: Deny, from: [{namespaces: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [why, why-other]}]}}]}
- apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: why-base}
  spec:
    tier: Baseline
    priority: 10
    subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchExpressions: [{key: app, operator: In, values: [base, api]}]}}}
    ingress:
    - {action: Deny, from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: why}}}]}
- apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: why-roamer}
  spec:
    tier: Admin
    priority: 10
    subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: why}}, podSelector: {matchLabels: {app: roamer}}}}
    egress:
    - {action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}}]}
    - {action: Accept, to: [{domainNames: [heads.why.svc.cluster.local, "*.example.com"]}], protocols: [{tcp: {destinationPort: {number: 8080}}}]}
    - {action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: pair}}}}], protocols: [{destinationNamedPort: web}]}
    - {name: no-nodes, action: Deny, to: [{nodes: {}}]}
    - {name: nothing-else, action: Deny, to: [{networks: [0.0.0.0/0, "::/0"]}]}
`

// whyScenario is a query for kith why, its expected result, and the real connection to compare it with.
type situation struct {
	staged   string
	from, to string // arguments of kith why, in the namespace "why"
	real     string // destination of the real connection, if it differs from to
	named    string // domain name that the pod must have resolved to the destination IP
	lost     bool   // the connection fails, although kith why cannot determine that
	code     int
	at       string // the hop at which the connection must stop
	says     string // text that the output must contain
	unsaid   string // text that the output must not contain
	policy   string // the denying policy, which both kith why and kith flows must name
}

// policyScenarios returns the edge cases of NetworkPolicies and ClusterNetworkPolicies.
func policySituations() []situation {
	return []situation{
		{staged: "no policy", from: "front", to: "back:8080", says: "no policy isolates why/back for ingress"},
		{staged: "two policies isolate", from: "front", to: "shut:8080", code: 1, at: "ingress", says: "isolated for ingress by why/shut, why/shut-but-for-nobody and no rule allows it", policy: "why/shut"},
		{staged: "allowed by label and port's name", from: "front", to: "api:8080", says: "ingress rule 0 of why/api allows it"},
		{staged: "wrong port", from: "front", to: "api:9090", code: 1, at: "ingress", says: "the port is 9090/TCP, but the rule allows web", policy: "why/api"},
		{staged: "wrong protocol", from: "front", to: "api:8081/UDP", code: 1, at: "ingress", says: "the port is 8081/UDP", policy: "why/api"},
		{staged: "wrong label", from: "back", to: "api:8080", code: 1, at: "ingress", says: `label app of pod why/back is "back", but the rule requires "front"`, policy: "why/api"},
		{staged: "another namespace", from: "why-other/guest", to: "api:8080", says: "ingress rule 1 of why/api allows it"},
		{staged: "behind endPort", from: "why-other/guest", to: "api:8091", code: 1, at: "ingress", says: "the port is 8091/TCP, but the rule allows 8080-8090/TCP", policy: "why/api"},
		{staged: "port's name on one pod", from: "front", to: "pair-0:8080", says: "ingress rule 0 of why/pair allows it"},
		{staged: "port's name missing on the other", from: "front", to: "pair-1:8080", code: 1, at: "ingress", says: "a named port that why/pair-1 does not declare", policy: "why/pair"},
		{staged: "egress allowed", from: "caged", to: "back:8080", says: "egress rule 0 of why/caged allows it"},
		{staged: "egress denied", from: "caged", to: "pair-0:8080", code: 1, at: "egress", says: "why/caged is isolated for egress by why/caged", policy: "why/caged"},
		{staged: "both ends deny", from: "caged", to: "shut:8080", code: 1, at: "egress", says: "why/shut is isolated for ingress by why/shut", policy: "why/caged"},
		{staged: "an exception of a network", from: "caged", to: "OUTSIDE:443", code: 1, at: "egress", says: "the rule excepts OUTSIDE from 0.0.0.0/0", policy: "why/caged"},
		{staged: "a pod's own node", from: "node/FAR", to: "shut:8080", says: "a pod's own node may always reach it"},
		{staged: "another node", from: "node/NEAR", to: "shut:8080", code: 1, at: "ingress", says: "why/shut is isolated for ingress", policy: "why/shut"},
		{staged: "a pod and itself, by a Service", from: "shut", to: "svc/shut:80", says: "a pod may always reach itself"},
		{staged: "ping", from: "front", to: "api:icmp", code: 1, at: "ingress", says: "the protocol has no ports", policy: "why/api"},
		{staged: "Admin denies", from: "front", to: "vault:8080", code: 1, at: "ingress", says: "Admin ingress rule 1 of why-second (all-others) denies it", policy: "why-second"},
		{staged: "an earlier Admin policy accepts", from: "why-other/guest", to: "vault:8080", says: "Admin ingress rule 0 of why-first accepts it"},
		{staged: "Admin accepts over NetworkPolicies", from: "why-other/guest", to: "shut:8080", says: "Admin ingress rule 0 of why-first accepts it"},
		{staged: "Admin passes, NetworkPolicy allows", from: "back", to: "vault:8080", says: "passes it on, ingress rule 0 of why/vault allows it"},
		{staged: "Admin passes, NetworkPolicy denies", from: "pair-0", to: "vault:8080", code: 1, at: "ingress", says: "passes it on, why/vault is isolated for ingress by why/vault", policy: "why/vault"},
		{staged: "Baseline denies", from: "front", to: "base:8080", code: 1, at: "ingress", says: "Baseline ingress rule 0 of why-base denies it", policy: "why-base"},
		{staged: "Admin denies nodes", from: "roamer", to: "node/FAR:10250", code: 1, at: "egress", says: "Admin egress rule 3 of why-roamer (no-nodes) denies it", policy: "why-roamer"},
		{staged: "Admin denies networks", from: "roamer", to: "OUTSIDE:9090", code: 1, at: "egress", says: "Admin egress rule 4 of why-roamer (nothing-else) denies it", policy: "why-roamer"},
		{staged: "Admin accepts a port's name", from: "roamer", to: "pair-0:8080", says: "Admin egress rule 2 of why-roamer accepts it"},
		{staged: "which one pod lacks", from: "roamer", to: "pair-1:8080", code: 1, at: "egress", says: "a named port that why/pair-1 does not declare", policy: "why-roamer"},
		{staged: "a domain's address that nobody was answered", from: "roamer", to: "OUTSIDE:8080", code: 1, at: "egress", says: "why/roamer has not resolved", policy: "why-roamer"},
		{staged: "a domain's name", from: "roamer", to: "svc/heads:8080", real: "heads.why.svc.cluster.local.:8080", says: "Admin egress rule 1 of why-roamer accepts it"},
		{staged: "the address that was answered", from: "roamer", to: "back:8080", named: "heads.why.svc.cluster.local.:8080", says: "why/roamer has resolved heads.why.svc.cluster.local to"},
	}
}

// serviceAndPodScenarios returns the scenarios whose outcome depends mainly on Services, pods and nodes rather than on
// policies.
func placeSituations() []situation {
	return []situation{
		{staged: "a Service", from: "front", to: "svc/good", real: "svc/good:80", says: "why/good port 80/TCP → why/back"},
		{staged: "a port that it does not have", from: "front", to: "svc/good:81", code: 1, at: "service", says: "Service why/good has no port 81/TCP: it has 80/TCP"},
		{staged: "ping a Service", from: "front", to: "svc/good:icmp", code: 1, at: "service", says: "does not respond to ping"},
		{staged: "wrong targetPort", from: "front", to: "svc/deaf:80", code: 1, at: "to", says: "does not listen on 8099/TCP"},
		{staged: "targetPort with a name that no pod has", from: "front", to: "svc/typo:80", code: 1, at: "service", says: "its targetPort is wbe, and why/back declares 8080/TCP (web)"},
		{staged: "no pod has the labels", from: "front", to: "svc/lone:80", code: 1, at: "service", says: "no pod in namespace why has the labels app=none"},
		{staged: "no pod is ready", from: "front", to: "svc/sick:80", code: 1, at: "service", says: "why/sick is running but not ready"},
		{staged: "a headless Service's port", from: "front", to: "svc/heads:80", real: "back:80", code: 1, at: "to", says: "does not listen on 80/TCP"},
		{staged: "only pods of the same node", from: "front", to: "svc/near:80", code: 1, at: "service", says: "none of its pods is on NEAR"},
		{staged: "NodePort of the pod's node", from: "front", to: "node/FAR:30977", says: "policies see the node IP"},
		{staged: "NodePort of another node", from: "front", to: "node/NEAR:30977", says: "verified: DNAT from", unsaid: "after SNAT"},
		{staged: "NodePort from outside", from: "OUTSIDE", to: "node/NEAR:30977", says: "policies see the node IP"},
		{staged: "NodePort hides who asks", from: "front", to: "node/FAR:30979", code: 1, at: "ingress", says: "why/api is isolated for ingress", policy: "why/api"},
		{staged: "NodePort keeps to its node", from: "OUTSIDE", to: "node/NEAR:30978", code: 1, at: "service", says: "none of its pods is on NEAR"},
		{staged: "a Service from outside", from: "OUTSIDE", to: "svc/good:80", code: 1, at: "service", says: "reachable only from inside the cluster"},
		{staged: "nobody listens", from: "front", to: "back:8099", code: 1, at: "to", says: "does not listen on 8099/TCP"},
		{staged: "no such pod", from: "front", to: "bakc:8080", code: 2, says: "pod why/bakc: not found"},
		{staged: "a pod that does not start", from: "front", to: "lost:8080", code: 1, at: "to", says: "ErrImageNeverPull"},
		{staged: "a pod without a node", from: "front", to: "waiting:8080", code: 1, at: "to", says: "why/waiting is not scheduled"},
		{staged: "a pod that has ended", from: "front", to: "done:8080", code: 1, at: "to", says: "why/done has terminated"},
		{staged: "an address that no pod has", from: "front", to: "FREE:8080", code: 1, at: "to", says: "no pod has the address FREE"},
		{staged: "an address that an ended pod had, too", from: "front", to: "REUSED:8080", says: "why/back (REUSED) listens on 8080/TCP"},
		{staged: "the ended pod", from: "front", to: "former:8080", code: 1, at: "to", says: "why/former has terminated"},
		{staged: "host network", from: "back", to: "host:18080", says: "listens on 18080/TCP"},
		{staged: "from the host network", from: "host", to: "shut:8080", code: 1, at: "ingress", says: "why/shut is isolated for ingress", policy: "why/shut"},
		{staged: "a pod IP from outside", from: "OUTSIDE", to: "back:8080", code: 1, at: "ingress", says: "Kith drops traffic from outside the cluster to pod IPs"},
		{staged: "outside", from: "front", to: "OUTSIDE:8080", says: "is outside the cluster"},
	}
}
