//go:build e2e

package e2e

import (
	"fmt"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

// scenarioPods returns the manifests of all scenarios' pods. Most serve TCP port 8080, named "web", and UDP port 8081.
func scenarioPods() string {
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
# This pod has terminated, and another pod has its IP. It is never scheduled.
apiVersion: v1
kind: Pod
metadata: {name: former, namespace: why, labels: {app: shut, former: ""}}
spec: {schedulingGates: [{name: kith.example/never}], containers: [{name: c, image: none}]}
---
# This pod is unscheduled, and its annotation is valid JSON but not valid YAML. kith must still read the cluster.
apiVersion: v1
kind: Pod
metadata: {name: waiting, namespace: why, labels: {app: lost}, annotations: {odd: "\x7f {{ .Values.odd }}"}}
spec: {schedulingGates: [{name: kith.example/never}], containers: [{name: c, image: none}]}
`
}

// scenarioServices defines the Services of the scenarios. "good" forwards to port 8080 of the pod "back", and each
// other Service differs from it in one respect.
const scenarioServices = `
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
const scenarioPolicies = `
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
type whyScenario struct {
	name            string
	from, to        string // arguments of kith why, in the namespace "why"
	realTarget      string // destination of the real connection, if it differs from to
	resolvedName    string // host:port by which the source pod resolves the destination IP again before a retry
	connectionFails bool   // the real connection fails, although kith why cannot determine that
	wantCode        int
	wantHop         string // the hop at which the connection must stop
	wantText        string // text that the output must contain
	forbiddenText   string // text that the output must not contain
	wantPolicy      string // the denying policy, which both kith why and kith flows must name
}

// policyScenarios returns the edge cases of NetworkPolicies and ClusterNetworkPolicies.
func policyScenarios() []whyScenario {
	return []whyScenario{
		{name: "no policy", from: "front", to: "back:8080", wantText: "no policy isolates why/back for ingress"},
		{name: "two policies isolate", from: "front", to: "shut:8080", wantCode: 1, wantHop: "ingress", wantText: "isolated for ingress by why/shut, why/shut-but-for-nobody and no rule allows it", wantPolicy: "why/shut"},
		{name: "allowed by label and port's name", from: "front", to: "api:8080", wantText: "ingress rule 0 of why/api allows it"},
		{name: "wrong port", from: "front", to: "api:9090", wantCode: 1, wantHop: "ingress", wantText: "the port is 9090/TCP, but the rule allows web", wantPolicy: "why/api"},
		{name: "wrong protocol", from: "front", to: "api:8081/UDP", wantCode: 1, wantHop: "ingress", wantText: "the port is 8081/UDP", wantPolicy: "why/api"},
		{name: "wrong label", from: "back", to: "api:8080", wantCode: 1, wantHop: "ingress", wantText: `label app of pod why/back is "back", but the rule requires "front"`, wantPolicy: "why/api"},
		{name: "another namespace", from: "why-other/guest", to: "api:8080", wantText: "ingress rule 1 of why/api allows it"},
		{name: "above endPort", from: "why-other/guest", to: "api:8091", wantCode: 1, wantHop: "ingress", wantText: "the port is 8091/TCP, but the rule allows 8080-8090/TCP", wantPolicy: "why/api"},
		{name: "port's name on one pod", from: "front", to: "pair-0:8080", wantText: "ingress rule 0 of why/pair allows it"},
		{name: "port's name missing on the other", from: "front", to: "pair-1:8080", wantCode: 1, wantHop: "ingress", wantText: "a named port that why/pair-1 does not declare", wantPolicy: "why/pair"},
		{name: "egress allowed", from: "caged", to: "back:8080", wantText: "egress rule 0 of why/caged allows it"},
		{name: "egress denied", from: "caged", to: "pair-0:8080", wantCode: 1, wantHop: "egress", wantText: "why/caged is isolated for egress by why/caged", wantPolicy: "why/caged"},
		{name: "both ends deny", from: "caged", to: "shut:8080", wantCode: 1, wantHop: "egress", wantText: "why/shut is isolated for ingress by why/shut", wantPolicy: "why/caged"},
		{name: "an exception of a network", from: "caged", to: "OUTSIDE:443", wantCode: 1, wantHop: "egress", wantText: "the rule excepts OUTSIDE from 0.0.0.0/0", wantPolicy: "why/caged"},
		{name: "a pod's own node", from: "node/FAR", to: "shut:8080", wantText: "a pod's own node may always reach it"},
		{name: "another node", from: "node/NEAR", to: "shut:8080", wantCode: 1, wantHop: "ingress", wantText: "why/shut is isolated for ingress", wantPolicy: "why/shut"},
		{name: "a pod and itself, by a Service", from: "shut", to: "svc/shut:80", wantText: "a pod may always reach itself"},
		{name: "ping", from: "front", to: "api:icmp", wantCode: 1, wantHop: "ingress", wantText: "the protocol has no ports", wantPolicy: "why/api"},
		{name: "Admin denies", from: "front", to: "vault:8080", wantCode: 1, wantHop: "ingress", wantText: "Admin ingress rule 1 of why-second (all-others) denies it", wantPolicy: "why-second"},
		{name: "an earlier Admin policy accepts", from: "why-other/guest", to: "vault:8080", wantText: "Admin ingress rule 0 of why-first accepts it"},
		{name: "Admin accepts over NetworkPolicies", from: "why-other/guest", to: "shut:8080", wantText: "Admin ingress rule 0 of why-first accepts it"},
		{name: "Admin passes, NetworkPolicy allows", from: "back", to: "vault:8080", wantText: "passes it on, ingress rule 0 of why/vault allows it"},
		{name: "Admin passes, NetworkPolicy denies", from: "pair-0", to: "vault:8080", wantCode: 1, wantHop: "ingress", wantText: "passes it on, why/vault is isolated for ingress by why/vault", wantPolicy: "why/vault"},
		{name: "Baseline denies", from: "front", to: "base:8080", wantCode: 1, wantHop: "ingress", wantText: "Baseline ingress rule 0 of why-base denies it", wantPolicy: "why-base"},
		{name: "Admin denies nodes", from: "roamer", to: "node/FAR:10250", wantCode: 1, wantHop: "egress", wantText: "Admin egress rule 3 of why-roamer (no-nodes) denies it", wantPolicy: "why-roamer"},
		{name: "Admin denies networks", from: "roamer", to: "OUTSIDE:9090", wantCode: 1, wantHop: "egress", wantText: "Admin egress rule 4 of why-roamer (nothing-else) denies it", wantPolicy: "why-roamer"},
		{name: "Admin accepts a port's name", from: "roamer", to: "pair-0:8080", wantText: "Admin egress rule 2 of why-roamer accepts it"},
		{name: "Admin named port that the pod lacks", from: "roamer", to: "pair-1:8080", wantCode: 1, wantHop: "egress", wantText: "a named port that why/pair-1 does not declare", wantPolicy: "why-roamer"},
		{name: "an IP that the pod has not resolved", from: "roamer", to: "OUTSIDE:8080", wantCode: 1, wantHop: "egress", wantText: "why/roamer has not resolved", wantPolicy: "why-roamer"},
		{name: "a domain's name", from: "roamer", to: "svc/heads:8080", realTarget: "heads.why.svc.cluster.local.:8080", wantText: "Admin egress rule 1 of why-roamer accepts it"},
		{name: "an IP that the pod has resolved", from: "roamer", to: "back:8080", resolvedName: "heads.why.svc.cluster.local.:8080", wantText: "why/roamer has resolved heads.why.svc.cluster.local to"},
	}
}

// serviceAndPodScenarios returns the scenarios whose outcome depends mainly on Services, pods and nodes rather than on
// policies.
func serviceAndPodScenarios() []whyScenario {
	return []whyScenario{
		{name: "a Service", from: "front", to: "svc/good", realTarget: "svc/good:80", wantText: "why/good port 80/TCP → why/back"},
		{name: "a port that the Service lacks", from: "front", to: "svc/good:81", wantCode: 1, wantHop: "service", wantText: "Service why/good has no port 81/TCP: it has 80/TCP"},
		{name: "ping a Service", from: "front", to: "svc/good:icmp", wantCode: 1, wantHop: "service", wantText: "does not respond to ping"},
		{name: "wrong targetPort", from: "front", to: "svc/deaf:80", wantCode: 1, wantHop: "to", wantText: "does not listen on 8099/TCP"},
		{name: "targetPort with a name that no pod has", from: "front", to: "svc/typo:80", wantCode: 1, wantHop: "service", wantText: "its targetPort is wbe, and why/back declares 8080/TCP (web)"},
		{name: "no pod has the labels", from: "front", to: "svc/lone:80", wantCode: 1, wantHop: "service", wantText: "no pod in namespace why has the labels app=none"},
		{name: "no pod is ready", from: "front", to: "svc/sick:80", wantCode: 1, wantHop: "service", wantText: "why/sick is running but not ready"},
		{name: "a headless Service's port", from: "front", to: "svc/heads:80", realTarget: "back:80", wantCode: 1, wantHop: "to", wantText: "does not listen on 80/TCP"},
		{name: "only pods of the same node", from: "front", to: "svc/near:80", wantCode: 1, wantHop: "service", wantText: "none of its pods is on NEAR"},
		{name: "NodePort of the pod's node", from: "front", to: "node/FAR:30977", wantText: "policies see the node IP"},
		{name: "NodePort of another node", from: "front", to: "node/NEAR:30977", wantText: "verified: DNAT from", forbiddenText: "after SNAT"},
		{name: "NodePort from outside", from: "OUTSIDE", to: "node/NEAR:30977", wantText: "policies see the node IP"},
		{name: "NodePort SNAT hides the client", from: "front", to: "node/FAR:30979", wantCode: 1, wantHop: "ingress", wantText: "why/api is isolated for ingress", wantPolicy: "why/api"},
		{name: "NodePort with a Local traffic policy", from: "OUTSIDE", to: "node/NEAR:30978", wantCode: 1, wantHop: "service", wantText: "none of its pods is on NEAR"},
		{name: "a Service from outside", from: "OUTSIDE", to: "svc/good:80", wantCode: 1, wantHop: "service", wantText: "reachable only from inside the cluster"},
		{name: "no listener on the port", from: "front", to: "back:8099", wantCode: 1, wantHop: "to", wantText: "does not listen on 8099/TCP"},
		{name: "no such pod", from: "front", to: "bakc:8080", wantCode: 2, wantText: "pod why/bakc: not found"},
		{name: "a pod that does not start", from: "front", to: "lost:8080", wantCode: 1, wantHop: "to", wantText: "ErrImageNeverPull"},
		{name: "a pod without a node", from: "front", to: "waiting:8080", wantCode: 1, wantHop: "to", wantText: "why/waiting is not scheduled"},
		{name: "a terminated pod", from: "front", to: "done:8080", wantCode: 1, wantHop: "to", wantText: "why/done has terminated"},
		{name: "an address that no pod has", from: "front", to: "FREE:8080", wantCode: 1, wantHop: "to", wantText: "no pod has the address FREE"},
		{name: "an IP reused from a terminated pod", from: "front", to: "REUSED:8080", wantText: "why/back (REUSED) listens on 8080/TCP"},
		{name: "a terminated pod whose IP was reused", from: "front", to: "former:8080", wantCode: 1, wantHop: "to", wantText: "why/former has terminated"},
		{name: "host network", from: "back", to: "host:18080", wantText: "listens on 18080/TCP"},
		{name: "from the host network", from: "host", to: "shut:8080", wantCode: 1, wantHop: "ingress", wantText: "why/shut is isolated for ingress", wantPolicy: "why/shut"},
		{name: "a pod IP from outside", from: "OUTSIDE", to: "back:8080", wantCode: 1, wantHop: "ingress", wantText: "Kith drops traffic from outside the cluster to pod IPs"},
		{name: "outside", from: "front", to: "OUTSIDE:8080", wantText: "is outside the cluster"},
	}
}
