package lint

import "slices"

// Code identifies a kind of mistake. Codes are stable, because annotations and scripts refer to them.
type Code string

// The codes. Checks describes each.
const (
	AddressDenied       Code = "AddressDenied"
	OneSidedRule        Code = "OneSidedRule"
	ServicePortInRule   Code = "ServicePortInRule"
	RouteDenied         Code = "RouteDenied"
	WebhookDenied       Code = "WebhookDenied"
	ScrapeDenied        Code = "ScrapeDenied"
	APIServerDenied     Code = "APIServerDenied"
	ServiceIPInRule     Code = "ServiceIPInRule"
	DNSDenied           Code = "DNSDenied"
	SelectorMatchesNone Code = "SelectorMatchesNothing"
	UnknownPortName     Code = "UnknownPortName"
	UndeclaredPort      Code = "UndeclaredPort"
	PolicyTypeMissing   Code = "PolicyTypeMissing"
	LabelWithoutValue   Code = "LabelWithoutValue"
	MisspelledPeerKey   Code = "MisspelledPeerKey"
	PriorityConflict    Code = "PriorityConflict"
	DependsOnNode       Code = "DependsOnReceivingNode"
	UnprotectedWorkload Code = "UnprotectedWorkload"
	VoidRule            Code = "VoidRule"
	SplitPeer           Code = "SplitPeer"
	MisspelledNamespace Code = "MisspelledNamespace"
)

// IsWarning reports whether the findings with this code go to Report.Warnings.
// A new code must be a warning, because it would otherwise fail jobs that pass today.
func (c Code) IsWarning() bool {
	return slices.Contains([]Code{DependsOnNode, UnprotectedWorkload, VoidRule, SplitPeer, MisspelledNamespace}, c)
}

// Check documents a code, for SARIF and the reference page. Details is Markdown.
type Check struct {
	Code             Code
	Summary, Details string
}

// Checks returns the documentation of all codes.
func Checks() []Check { return append(findingChecks(), warningChecks()...) }

func findingChecks() []Check {
	return []Check{
		{AddressDenied, "A workload's environment, arguments or ConfigMap name a Service or host that it may not reach.",
			"An address is a URL, `HOST:PORT`, a name with `.svc`, or the value of a setting such as `DB_HOST`. Comments, and `NAME_*` beside `NAME_ENABLED=false`, do not count. " +
				"A setting such as `NO_PROXY` or `CORS_ORIGIN` gives no finding, and one such as `IMAGE_SERVICE_URL` counts only if it names a Service. " +
				"If workloads share a whole ConfigMap, it is enough that one of them, other than the server, reaches the Service. " +
				"If a Service has one port for both protocols, UDP is required for DNS without `tcp://`, for `udp://`, and where a rule lists the TCP port twice. " +
				"The `values` of a HelmRelease and the `valuesObject` of an Application count for Services in other namespaces. The replicas of a CloudNativePG Cluster must reach their primary."},
		{OneSidedRule, "A rule allows a named peer, and the peer's own policies deny all of that traffic.",
			"A connection needs both egress from the client and ingress to the server. Add the other half, or remove the rule if it is unused. " +
				"A rule is exempt if the client may come from an operator and is not in the input, if the server seems to be gone, or if it admits a whole monitoring namespace."},
		{ServicePortInRule, "A rule has a Service's port instead of the pod's.",
			"Policies apply after the Service's port is translated, so a rule needs the `targetPort`. The fix keeps the old port if the rule may lead to other pods."},
		{RouteDenied, "An Ingress, a route or a load balancer leads to a port that its controller, or any client outside its namespace, may not reach.",
			"Routes are those of the Gateway API and Traefik, and Istio VirtualServices with a gateway. A route whose parents are Services is for a mesh, and is listed as unknown. " +
				"A pod of the same namespace counts as the client of an Ingress or a route if it has a role, or is named like a proxy. It needs both if it is itself behind such a route. " +
				"For a VirtualService, it must be named or labeled like a gateway. A peer for monitoring does not count, nor does ingress-nginx for a route of Traefik. " +
				"The controller's own egress is checked if the input has its pods or its policy. Lint knows the labels of Traefik, NGINX, HAProxy, Kong, APISIX, Istio and the pods of a Gateway, and matches them with the route's class. " +
				"If a class has one known controller, the fix admits only that controller. A backend that denies it, but may admit another, is listed as unknown."},
		{WebhookDenied, "The API server may not reach an admission webhook, a conversion webhook or an APIService.",
			"Any `ipBlock` counts as a possible source, and so do `kube-system` and any other namespace that is not for monitoring, because the API server may connect through a proxy. " +
				"If the input has konnectivity-agent in the pod network, a port that is closed to it is a possible denial."},
		{ScrapeDenied, "No scraper may reach a port that is declared for metrics.",
			"A ServiceMonitor, a PodMonitor, a Service port with `metrics` in its name, or the annotations `prometheus.io/scrape` and `prometheus.io/port` declare the port. " +
				"A port's name counts only if the input has no monitors. If the input has no sign of a scraper, a port that is open to its whole namespace is exempt. " +
				"The egress of Prometheus or vmagent is checked for the targets of monitors, or for annotated ports if there are no monitors. Targets that are no pods or use `hostNetwork`, Probes and ScrapeConfigs are listed as unknown."},
		{APIServerDenied, "A ServiceAccount has a role, but none of its pods may reach the API server.",
			"Without the EndpointSlice `default/kubernetes` in the input, any `ipBlock` with port 443, 6443, 8443 or 16443 counts as access. " +
				"Only 6443 counts if another policy relies on that port or has the Service IPs of k3s. A Role that only reads ConfigMaps and Secrets is exempt. " +
				"The instances of a CloudNativePG Cluster always need access."},
		{ServiceIPInRule, "An ipBlock has a Service's IP, and no rule allows the Service's endpoints.",
			"Policies apply after the Service's IP is translated. Without the Service `default/kubernetes` in the input, lint assumes its default IP in kubeadm, k3s or MicroK8s."},
		{DNSDenied, "A pod uses names, but may not reach the cluster's DNS servers.",
			"A pod uses names if its configuration has a host name, or if its egress rules allow a domain or other pods. " +
				"A namespace-wide rule for other pods does not count where DNS is granted pod by pod. No rule for other pods counts for Traefik, an NGINX or HAProxy controller, or a scraper, because they dial pod IPs. " +
				"A rule that admits the DNS server's clients only over TCP is also reported. " +
				"A pod with its own name servers, or with a rule for another resolver, is exempt."},
		{SelectorMatchesNone, "A selector matches no pod or namespace.",
			"Lint reports it only where the input has all pods, and one of them has a similar name or labels. A workload without replicas counts as a pod. " +
				"In files, the fix is an edit only if the workload's name, the rule's port or a misspelling shows that the selector is not for pods outside the input. " +
				"It also reports a peer for DNS, an ingress controller or a workload of another namespace that requires the policy's own labels, which kustomize's `commonLabels` adds."},
		{UnknownPortName, "A rule has a port name that none of its destination pods has.",
			"The name and protocol must be those of a container port. The name of a Service's port does not match."},
		{UndeclaredPort, "A policy allows only ports that its workload does not declare, and no client may reach that workload's Services.",
			"Either the port is wrong, or the policy selects the wrong pods. A container port or a Service's `targetPort` declares a port."},
		{PolicyTypeMissing, "A policy has rules for a direction that its policyTypes omits.", "Those rules have no effect."},
		{LabelWithoutValue, "A label in a selector has no value.", "`kubectl apply` drops the label, so the selector matches more."},
		{MisspelledPeerKey, "A peer has a label key that resembles one of Kith's reserved keys.",
			"The peer selects pods by that label, instead of a domain or the API server."},
		{PriorityConflict, "Two ClusterNetworkPolicies have the same tier and priority, and different actions for a pod.",
			"The API leaves their order undefined. Kith sorts them by name."},
	}
}

func warningChecks() []Check {
	return []Check{
		{DependsOnNode, "An outside client of a Service is allowed or denied depending on the node that receives it.",
			"This is a warning. With `externalTrafficPolicy: Cluster`, a policy sees the client's IP if the receiving node runs the pod, " +
				"and otherwise that node's IP. The policies must admit either the nodes and all clients of the Service, or neither. A cluster with a single node is exempt. " +
				"If the load balancer is a proxy, no policy sees a client's IP, even with `Local`: [restrict the clients there](../operations/load-balancers.md#behind-a-proxy)."},
		{UnprotectedWorkload, "A policy selects no pod, and a workload that it seems to be meant for is not isolated.",
			"This is a warning. That workload serves a port of the policy's ingress rules, or matches its selector in another namespace. For a rule without ports, the policy must mention the workload's name. " +
				"A policy for all pods counts if its namespace is missing or misspelled. A policy is exempt if a chart, an operator, a Service or an address shows that the input lacks its pods, or if it selects an opt-in label with the value `true`."},
		{VoidRule, "A rule names its peers, but a wider rule allows other peers on the same ports.",
			"This is a warning. Policies only add up, so the narrow rule restricts nothing. The wider rule may be in another policy. " +
				"An extra dash before `ports` has the same effect, because it makes one rule for all ports and one for all peers. " +
				"At ingress, that dash is not reported if a Service of the pods has a port that no rule lists. " +
				"A default deny is void beside a rule that allows everything for the same pods, unless it still denies ingress. " +
				"A wide rule is exempt if a declared connection of the same pods needs it, or the outside clients of their Service do."},
		{SplitPeer, "A namespaceSelector and a podSelector are two peers, although they seem to be meant as one.",
			"This is a warning. With a dash before each selector, the rule allows all pods of that namespace, and the matching pods of the policy's own namespace. " +
				"Lint reports it if the policy's namespace has no such pod, and no declared connection needs the wider peer."},
		{MisspelledNamespace, "A policy or a peer is for a namespace that the input lacks, and that differs from another by one letter.",
			"This is a warning. It also covers the labels of namespaces. The name may be right, if that namespace is defined elsewhere."},
	}
}
