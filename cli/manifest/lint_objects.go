package manifest

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// lintObject is an object from which declarations are collected for package lint. An invalid field declares nothing.
type lintObject struct {
	lint.Object
	at sourceObject
}

func (r *reader) lintObject(src sourceObject, kind string) lintObject {
	o := lint.Object{Kind: kind, Name: cmp.Or(textAt(src.node, "metadata.name"), strings.TrimRight(textAt(src.node, "metadata.generateName"), "-"))}
	isClusterScoped := isClusterScopedKind(kind)
	if o.Namespace = textAt(src.node, "metadata.namespace"); isClusterScoped && strings.HasSuffix(kind, "Policy") {
		o.Namespace = ""
	} else if !isClusterScoped {
		o.Namespace = cmp.Or(o.Namespace, r.decoder.defaultNamespace)
	}
	if r.lintFileName != nil {
		src.file = r.lintFileName(src.file)
	}
	return lintObject{o, src}
}

func isClusterScopedKind(kind string) bool {
	return slices.ContainsFunc([]string{"Cluster", "Global", "Admin", "WebhookConfiguration", "APIService", "CustomResourceDefinition"}, func(word string) bool {
		return kind != "Cluster" && strings.Contains(kind, word)
	})
}

func (o lintObject) locate(line int) lint.Location {
	if o.at.fromAPIServer {
		return lint.Location{Object: o.Object}
	}
	return lint.Location{Object: o.Object, File: o.at.file, Line: o.at.lineOffset + line}
}

// collectForLint records what an object of any type declares. Pods and policies are recorded after they are decoded.
func (r *reader) collectForLint(src sourceObject, t metav1.TypeMeta) {
	in, o, group := r.lint, r.lintObject(src, t.Kind), t.GroupVersionKind().Group
	if codes := valueAtKeys(src.node, "metadata", "annotations", lint.IgnoreKey); codes != nil {
		in.IgnoreAnnotations[o.Object] = resolveAlias(codes).Value
	}
	for _, b := range o.declaredBackends(group) {
		if b.IsSkipped {
			in.SkippedBackends = append(in.SkippedBackends, b)
		} else {
			in.Backends = append(in.Backends, b)
		}
	}
	o.addPluginEvidence(&in.PluginEvidence, group)
	for _, host := range o.clusterHosts() {
		in.ClusterHosts[host] = true
	}
	switch {
	case group == "" && t.Kind == "Service":
		in.Services = append(in.Services, o.service())
	case group == "" && t.Kind == "ConfigMap":
		in.ConfigMaps[o.Object] = o.settingAddresses(maps.Collect(entriesAt(src.node, "data")))
	case group == "" && t.Kind == "ServiceAccount":
		in.TokenlessAccounts[o.Object] = isFalseAt(src.node, "automountServiceAccountToken")
	case t.Kind == "IngressClass":
		in.IngressClasses[o.Name] = textAt(src.node, "spec.controller")
		if labelsAt(src.node, "metadata.annotations")["ingressclass.kubernetes.io/is-default-class"] == "true" {
			in.IngressClasses[""] = in.IngressClasses[o.Name]
		}
	case t.Kind == "Endpoints" || t.Kind == "EndpointSlice":
		service := lint.Object{Kind: "Service", Namespace: o.Namespace, Name: cmp.Or(labelsAt(src.node, "metadata.labels")["kubernetes.io/service-name"], o.Name)}
		in.Endpoints[service] = append(in.Endpoints[service], o.endpoints()...)
	case group == "rbac.authorization.k8s.io" && (t.Kind == "Role" || t.Kind == "ClusterRole"):
		in.PassiveRoles[roleName(t.Kind, o.Namespace, o.Name)] = o.isPassiveRole()
	case group == "rbac.authorization.k8s.io" && !lint.IsPodSecurityRole(textAt(src.node, "roleRef.name")):
		for _, s := range nodesAt(src.node, "subjects") {
			account := lint.Object{Kind: textAt(s, "kind"), Namespace: cmp.Or(textAt(s, "namespace"), o.Namespace), Name: textAt(s, "name")}
			in.Roles[account] = append(in.Roles[account], roleName(textAt(src.node, "roleRef.kind"), o.Namespace, textAt(src.node, "roleRef.name")))
		}
	case t.Kind == "EgressFirewall": // it cannot allow what a NetworkPolicy denies
	case isForeignPolicy(group, t.Kind) || strings.HasSuffix(t.Kind, "AdminNetworkPolicy"):
		in.ForeignPolicies = append(in.ForeignPolicies, o.foreignPolicies()...)
	case mayCreatePods(t):
		namespace := cmp.Or(textAt(src.node, "spec.targetNamespace", "spec.destination.namespace", "spec.template.spec.destination.namespace"), o.Namespace)
		in.PodGenerators[namespace] = append(in.PodGenerators[namespace], o.podGenerators(group)...)
		if len(nodesAt(src.node, "spec.chart", "spec.chartRef", "spec.source.chart", "spec.sources.chart")) > 0 {
			in.ChartNamespaces[namespace] = true
			for _, values := range nodesAt(src.node, "spec.values", "spec.source.helm.valuesObject", "spec.sources.helm.valuesObject") {
				in.ChartValues[namespace] = append(in.ChartValues[namespace], o.valueAddresses("", values)...)
			}
		} else if group == "postgresql.cnpg.io" && t.Kind == "Cluster" {
			pods := labels.Merge(labelsAt(src.node, "spec.inheritedMetadata.labels"), labels.Set{lint.CNPGClusterLabel: o.Name})
			in.CNPGClusters = append(in.CNPGClusters, lint.CNPGCluster{Location: o.locate(src.node.Line), Labels: pods, Replicated: cmp.Or(textAt(src.node, "spec.instances"), "1") != "1"})
		}
		if embedsPolicy(src.node) {
			for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
				in.ForeignPolicies = append(in.ForeignPolicies, lint.ForeignPolicy{Object: o.Object, Namespace: namespace, Pods: labels.Everything(), Direction: d})
			}
		}
	}
}

// mayCreatePods reports whether a type is a custom resource whose controller may create pods or policies.
func mayCreatePods(t metav1.TypeMeta) bool {
	group := t.GroupVersionKind().Group
	isBuiltIn := !strings.Contains(group, ".") || strings.HasSuffix(group, ".k8s.io") && t.Kind != "Gateway"
	configuresProxy := strings.HasPrefix(group, "traefik.") || group == "networking.istio.io" || group == "security.istio.io"
	return !isBuiltIn && !configuresProxy && !cannotAffectConnections(t) && !mayBeKithKind(t) && !strings.Contains(t.Kind, "Secret")
}

func (o lintObject) service() lint.Service {
	node := o.at.node
	s := lint.Service{Location: o.locate(node.Line), Labels: labelsAt(node, "metadata.labels"), ClusterIP: textAt(node, "spec.clusterIP")}
	if textAt(node, "spec.type") != "ExternalName" {
		s.Selector = labelsAt(node, "spec.selector")
	}
	for _, port := range nodesAt(node, "spec.ports") {
		s.Ports = append(s.Ports, lint.ServicePort{Name: textAt(port, "name"), Number: portAt(port, "port").First, Target: portAt(port, "targetPort", "port")})
	}
	return s
}

// endpoints returns the endpoints of an Endpoints object or an EndpointSlice, unless they are pods.
func (o lintObject) endpoints() (all []lint.ServiceEndpoint) {
	if len(nodesAt(o.at.node, "subsets.addresses.targetRef", "endpoints.targetRef")) > 0 {
		return nil
	}
	for _, address := range nodesAt(o.at.node, "subsets.addresses.ip", "endpoints.addresses") {
		for _, port := range nodesAt(o.at.node, "subsets.ports", "ports") {
			if ip, err := netip.ParseAddr(address.Value); err == nil {
				all = append(all, lint.ServiceEndpoint{IP: ip, PortName: textAt(port, "name"), Port: portAt(port, "port")})
			}
		}
	}
	return all
}

// clusterHosts returns the host names and IPs of a route, a ServiceEntry, a Certificate, a Service, a Pod or a Node.
func (o lintObject) clusterHosts() (all []string) {
	for _, value := range nodesAt(o.at.node, "spec.rules.host", "spec.hostnames", "spec.host", "spec.hosts", "spec.routes.match", "spec.dnsNames", "spec.clusterIP",
		"spec.externalIPs", "spec.loadBalancerIP", "status.loadBalancer.ingress.ip", "status.podIP", "status.addresses.address") {
		all = append(all, strings.Split(value.Value, "`")...) // Traefik has Host(`NAME`)
	}
	return all
}

func roleName(kind, namespace, name string) lint.Object {
	if kind == "ClusterRole" {
		namespace = ""
	}
	return lint.Object{Kind: kind, Namespace: namespace, Name: name}
}

// requestVerb matches the verbs that let a client send a request. Any other verb, such as use, bind, escalate, approve,
// sign or attest, is only checked during a request that needs one of these.
var requestVerb = regexp.MustCompile(`^(\*|get|list|watch|create|update|patch|delete|deletecollection|proxy|post|put|head|options|impersonate.*)$`)

// isPassiveRole reports whether a Role or ClusterRole belongs in lint.Input.PassiveRoles.
func (o lintObject) isPassiveRole() bool {
	isAggregated := len(nodesAt(o.at.node, "aggregationRule")) > 0
	return !isAggregated && !slices.ContainsFunc(nodesAt(o.at.node, "rules"), func(rule *yaml.Node) bool {
		verbs := slices.DeleteFunc(nodesAt(rule, "verbs"), func(verb *yaml.Node) bool { return !requestVerb.MatchString(verb.Value) })
		onlyReadsConfig := o.Kind == "Role" && hasOnly(verbs, "get", "list", "watch") && hasOnly(nodesAt(rule, "resources"), "configmaps", "secrets")
		return len(verbs) > 0 && !onlyReadsConfig
	})
}

func hasOnly(nodes []*yaml.Node, values ...string) bool {
	return !slices.ContainsFunc(nodes, func(node *yaml.Node) bool { return !slices.Contains(values, node.Value) })
}

// valueAddresses returns the addresses in a chart's values, except in disabled parts. It does not follow aliases.
func (o lintObject) valueAddresses(key string, node *yaml.Node) (all []lint.Address) {
	if node.Kind == yaml.ScalarNode {
		return o.addresses(key, node)
	}
	if lint.IsNeverDialed(key) || isFalseAt(node, "enabled") {
		return nil
	}
	for i, child := range node.Content {
		if node.Kind == yaml.SequenceNode {
			all = append(all, o.valueAddresses(key, child)...)
		} else if i%2 == 0 {
			key = child.Value
		} else if key == "value" { // of an environment variable
			all = append(all, o.valueAddresses(textAt(node, "name"), child)...)
		} else {
			all = append(all, o.valueAddresses(key, child)...)
		}
	}
	return all
}

func (o lintObject) addresses(setting string, value *yaml.Node) []lint.Address {
	all := lint.ParseAddresses(setting, value.Value)
	for i, a := range all {
		line := value.Line
		if value.Style&yaml.LiteralStyle != 0 {
			line += 1 + a.Line
		}
		all[i].Location = o.locate(line)
	}
	return all
}

// settingAddresses returns the addresses in variables or a ConfigMap's keys. It joins NAME_HOST with NAME_PORT, and
// skips NAME_* if NAME_ENABLED is false.
func (o lintObject) settingAddresses(settings map[string]*yaml.Node) (all []lint.Address) {
	var disabled []string
	for name, value := range settings {
		if strings.HasSuffix(name, "_ENABLED") && strings.EqualFold(value.Value, "false") {
			disabled = append(disabled, strings.TrimSuffix(name, "ENABLED"))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if slices.ContainsFunc(disabled, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			continue
		}
		value := *settings[name]
		if prefix, ok := strings.CutSuffix(name, "HOST"); ok && prefix != "" && settings[prefix+"PORT"] != nil {
			if port := settings[prefix+"PORT"].Value; strings.Trim(port, "0123456789") == "" && !strings.Contains(value.Value, ":") {
				value.Value += ":" + port
			}
		}
		all = append(all, o.addresses(name, &value)...)
	}
	return all
}
