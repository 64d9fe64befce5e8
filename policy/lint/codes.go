package lint

import (
	"slices"
	"strings"
)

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
	UnlistedPolicy      Code = "UnlistedPolicy"
)

// IsWarning reports whether the findings with this code go to Report.Warnings.
// A new code must be a warning, because it would otherwise fail jobs that pass today.
func (c Code) IsWarning() bool {
	return slices.Contains([]Code{DependsOnNode, UnprotectedWorkload, VoidRule, SplitPeer, MisspelledNamespace, UnlistedPolicy}, c)
}

// isListedIn reports whether a value of IgnoreKey has the code.
func (c Code) isListedIn(annotation string) bool {
	return slices.Contains(strings.Fields(strings.ReplaceAll(annotation, ",", " ")), string(c))
}

// Check documents a code, for SARIF and the reference page. Details is Markdown.
type Check struct {
	Code             Code
	Summary, Details string
}

// Checks returns the documentation of all codes.
func Checks() []Check { return append(findingChecks(), warningChecks()...) }

// details returns the Details of a Check. The texts tell a user what to do. The conditions under which a check applies
// belong in the comments of that check.
func details(example, fix string, notes ...string) string {
	list := "- Example: " + example + "\n- Fix: " + fix
	return strings.Join(append([]string{list}, notes...), "\n\n")
}

func findingChecks() []Check {
	return []Check{
		{AddressDenied, "A workload's environment, arguments or ConfigMap name a Service or host that it may not reach.", details(
			"`DB_HOST=db`, but the policy of `db` does not admit the workload.",
			"Allow the connection, or silence the finding if the workload never dials that address.",
			"An address is a URL, `HOST:PORT`, a name with `.svc`, or the value of a host setting. "+
				"Lint also checks Services of other namespaces in the values of a HelmRelease or an Application, and the replication of a CloudNativePG Cluster.")},
		{OneSidedRule, "A rule allows a named peer, and the peer's own policies deny all of that traffic.", details(
			"`db` admits `api`, but the egress rules of `api` omit `db`.",
			"Add the other half, or remove the rule if it is unused.")},
		{ServicePortInRule, "A rule has a Service's port instead of the pod's.", details(
			"A Service maps 80 to 8080, and the rule allows 80.",
			"Use the `targetPort`, because policies apply after the Service's port is translated.")},
		{RouteDenied, "An Ingress, a route or a load balancer leads to a port that its controller, or any client outside its namespace, may not reach.", details(
			"An Ingress leads to `web`, which admits only its own namespace.",
			"Allow the ingress controller, or the load balancer's clients, to reach this port. If lint chose the wrong controller, set `ingressClassName`.",
			"Lint recognizes Traefik, NGINX, HAProxy, Kong, APISIX, Istio and the pods of a Gateway. "+
				"It checks their egress too, if the input has their pods or policies.")},
		{WebhookDenied, "The API server may not reach an admission webhook, a conversion webhook or an APIService.", details(
			"A default deny selects the webhook's pods.",
			"Admit the API server to this port, or konnectivity-agent if the API server connects through it.")},
		{ScrapeDenied, "No scraper may reach a port that is declared for metrics.", details(
			"A ServiceMonitor selects `api`, which admits only `web`.",
			"Allow the scraper to reach this port.",
			"A PodMonitor or the annotations `prometheus.io/scrape` and `prometheus.io/port` also declare a port. "+
				"If the input has no monitors, so does a Service port with `metrics` in its name.")},
		{APIServerDenied, "A ServiceAccount has a role that permits requests, but none of its pods may reach the API server.", details(
			"An operator's egress rules allow only DNS.",
			"Allow egress to the API server, or remove the role if it is unused.",
			"Include the EndpointSlice `default/kubernetes` in the input. Otherwise, lint accepts any `ipBlock` with a usual port of the API server.")},
		{ServiceIPInRule, "An ipBlock has a Service's IP, and no rule allows the Service's endpoints.", details(
			"A rule allows `10.96.0.1/32` for the API server.",
			"Allow the endpoints, because policies apply after the Service's IP is translated.")},
		{DNSDenied, "A pod uses names, but may not reach the cluster's DNS servers.", details(
			"A pod's only egress rule is for its database.",
			"Allow the DNS servers' port, usually 53, over UDP and TCP.")},
		{SelectorMatchesNone, "A selector matches no pod or namespace.", details(
			"A peer selects `app: postgress`, and the pods have `app: postgres`.",
			"Correct the labels. If kustomize's `commonLabels` added them to a peer, use `labels` without `includeSelectors` instead.",
			"Lint skips a pod selector that resembles no workload's name or labels, because it may be for pods that are started by hand.")},
		{UnknownPortName, "A rule has a port name that none of its destination pods has.", details(
			"A rule has `port: http`, but only the Service's port has that name.",
			"Use the number, or the name and protocol of a container port.")},
		{UndeclaredPort, "A policy allows only ports that its workload does not declare, and no client may reach that workload's Services.", details(
			"The rule allows 80, but the container port and the `targetPort` are 8080.",
			"Correct the port, or the `podSelector` if it selects the wrong pods.")},
		{PolicyTypeMissing, "A policy has rules for a direction that its policyTypes omits.", details(
			"`policyTypes: [Ingress]` leaves the `egress` rules without effect.",
			"Add the direction. Check its rules first, because all other traffic in that direction is then denied.")},
		{LabelWithoutValue, "A label in a selector has no value.", details(
			"`matchLabels` has only `app:`. `kubectl apply` drops the label, so the selector matches more.",
			"Give the label a value, or `\"\"` for the empty value.")},
		{MisspelledPeerKey, "A peer has a label key that resembles one of Kith's reserved keys.", details(
			"`kith.network/domains` selects pods by that label, instead of a domain.",
			"Use `kith.network/domain`, `kith.network/subdomains-of` or `kith.network/peer`.")},
		{PriorityConflict, "Two ClusterNetworkPolicies have the same tier and priority, and different actions for a pod.", details(
			"One accepts a pod's ingress and the other denies it, both at priority 10.",
			"Give a lower value to the policy that should decide. The API leaves a tie undefined, and Kith sorts it by name.")},
	}
}

func warningChecks() []Check {
	return []Check{
		{DependsOnNode, "An outside client of a Service is allowed or denied depending on the node that receives it.", details(
			"With `externalTrafficPolicy: Cluster`, a rule admits a client's IP, but not the nodes that forward the client.",
			"Admit both the nodes and all clients of the Service. To [restrict the clients](../operations/load-balancers.md#restrict-the-clients), use the Service or a NodeFirewall. "+
				"If the load balancer is a proxy, [restrict them there](../operations/load-balancers.md#behind-a-proxy).")},
		{UnprotectedWorkload, "A policy selects no pod, and a workload that it seems to be meant for is not isolated.", details(
			"A policy selects `app: database`, but the pods that serve its port have `app: db`.",
			"Correct the policy's `podSelector` or namespace.")},
		{VoidRule, "A rule seems to restrict its peers or ports, but it or a wider rule allows others too.", details(
			"An extra dash before `ports` makes one rule for all ports, and one for all peers. A default deny is also void if another rule allows all of its pods' ingress. "+
				"An empty `from`, `to` or `ports` matches everything, and an `except` excludes nothing if another peer allows those IPs.",
			"Remove the dash, fill in the list, or narrow the wider rule, which may be in another policy.")},
		{SplitPeer, "A namespaceSelector and a podSelector are two peers, although they seem to be meant as one.", details(
			"Each selector has its own dash, so the rule allows all pods of that namespace.",
			"Remove the second dash.")},
		{MisspelledNamespace, "A policy or a peer is for a namespace that the input lacks, and that differs from another by one letter.", details(
			"A peer selects the namespace `monitorng`.",
			"Correct the name or label, or silence the warning if that namespace is defined elsewhere.")},
		{UnlistedPolicy, "No kustomization lists a policy's file or directory, so lint checks the rest without that policy.", details(
			"`allow.yaml` is beside `kustomization.yaml`, but is missing from `resources`.",
			"List the file, or delete it. If you apply it in another way, name it with a further `-f`.")},
	}
}
