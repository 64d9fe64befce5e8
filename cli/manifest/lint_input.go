package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	networkingv1 "k8s.io/api/networking/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/labelindex"
	"github.com/kithnet/kith/policy/lint"
)

func newLintInput(s Source) *lint.Input {
	if !s.Lint {
		return nil
	}
	return &lint.Input{
		Policies: map[policy.Name]lint.PolicySource{}, ConfigMaps: map[lint.Object][]lint.Address{}, ChartValues: map[string][]lint.Address{},
		IgnoreAnnotations: map[lint.Object]string{}, PodGenerators: map[string][]lint.PodGenerator{}, ChartNamespaces: map[string]bool{}, ClusterHosts: map[string]bool{},
		IngressClasses: map[string]string{},
		Roles:          map[lint.Object][]lint.Object{}, PassiveRoles: map[lint.Object]bool{}, TokenlessAccounts: map[lint.Object]bool{}, Endpoints: map[lint.Object][]lint.ServiceEndpoint{},
	}
}

// collectPolicy records the source of a policy for package lint. np is nil for a ClusterNetworkPolicy.
func (r *reader) collectPolicy(src sourceObject, p policy.Policy, np *networkingv1.NetworkPolicy) {
	if r.lint == nil {
		return
	}
	o := r.lintObject(src, "ClusterNetworkPolicy")
	source := lint.PolicySource{Locate: func(field string) lint.Location { return o.locate(lineOf(src.node, field)) }}
	if np != nil {
		o = r.lintObject(src, "NetworkPolicy")
		source.Labels, source.LacksNamespace = np.Labels, textAt(src.node, "metadata.namespace") == ""
		source.NullLabels, _ = nullSelectorFields(src.node)
		source.EmptyLists = emptyRuleLists(src.node)
		for d, rules := range map[policy.Direction]int{policy.Ingress: len(np.Spec.Ingress), policy.Egress: len(np.Spec.Egress)} {
			if rules > 0 && p.RulesFor(d) == nil {
				withDefaultTypes := *np
				withDefaultTypes.Spec.PolicyTypes = nil
				whole, _ := policykube.Translate(&withDefaultTypes)
				source.InactiveRules = map[policy.Direction]policy.Rules{d: *whole.RulesFor(d)}
			}
		}
	}
	r.lint.Policies[p.Key()] = source
}

// emptyRuleLists returns lint.PolicySource.EmptyLists.
func emptyRuleLists(object *yaml.Node) (fields []string) {
	isNull := func(node *yaml.Node) bool { return node != nil && resolveAlias(node).Tag == "!!null" }
	for _, direction := range []string{"ingress", "egress"} {
		rules := valueAtKeys(object, "spec", direction)
		for i, rule := range itemsOf(rules) {
			if isNull(rule) && !isNull(rules) {
				fields = append(fields, fmt.Sprintf("spec.%s[%d]", direction, i))
			}
			ports := valueAtKeys(resolveAlias(rule), "ports")
			for j, port := range itemsOf(ports) {
				if isNull(port) && !isNull(ports) || isNull(valueAtKeys(resolveAlias(port), "port")) {
					fields = append(fields, fmt.Sprintf("spec.%s[%d].ports[%d]", direction, i, j))
				}
			}
			for _, key := range []string{"from", "to", "ports"} {
				if list := valueAtKeys(resolveAlias(rule), key); list != nil && len(resolveAlias(list).Content) == 0 {
					fields = append(fields, fmt.Sprintf("spec.%s[%d].%s", direction, i, key))
				}
			}
		}
	}
	return fields
}

// podDeclarations returns what the spec of a Pod or of a workload's template declares, or nil without Source.Lint.
func (r *reader) podDeclarations(src sourceObject, kind string) *lint.Workload {
	if r.lint == nil {
		return nil
	}
	o := r.lintObject(src, kind)
	spec := append(nodesAt(src.node, "spec.jobTemplate.spec.template.spec", "spec.template.spec", "spec"), src.node)[0]
	w := &lint.Workload{
		Location: o.locate(src.node.Line), HasRealIP: textAt(src.node, "status.podIP", "status.podIPs.ip") != "",
		CustomDNS: slices.Contains([]string{"None", "Default"}, textAt(spec, "dnsPolicy")) || textAt(spec, "dnsConfig.nameservers") != "",
		NodeIP:    textAt(src.node, "status.hostIP"), MountsToken: isYAML11True(textAt(spec, "automountServiceAccountToken")),
	}
	w.Replicated = !slices.Contains([]string{"", "0", "1"}, textAt(src.node, "spec.replicas"))
	if account := textAt(spec, "serviceAccountName"); account != "default" && !isFalseAt(spec, "automountServiceAccountToken") {
		w.ServiceAccount = account
	}
	for _, container := range nodesAt(spec, "containers", "initContainers") {
		for _, port := range nodesAt(container, "ports") {
			w.Ports = append(w.Ports, portAt(port, "containerPort"))
		}
		w.Addresses = append(w.Addresses, o.containerAddresses(container)...)
		for _, name := range nodesAt(container, "envFrom.configMapRef.name") {
			for _, variable := range nodesAt(container, "env.name") {
				w.OverriddenKeys = append(w.OverriddenKeys, lint.ConfigMapUse{Name: name.Value, Key: variable.Value})
			}
		}
		for _, ref := range nodesAt(container, "envFrom.configMapRef", "env.valueFrom.configMapKeyRef") {
			w.ConfigMaps = append(w.ConfigMaps, lint.ConfigMapUse{Name: textAt(ref, "name"), Key: textAt(ref, "key")})
		}
	}
	for _, ref := range nodesAt(spec, "volumes.configMap", "volumes.projected.sources.configMap") {
		keys := nodesAt(ref, "items.key")
		if len(keys) == 0 {
			w.ConfigMaps = append(w.ConfigMaps, lint.ConfigMapUse{Name: textAt(ref, "name")})
		}
		for _, key := range keys {
			w.ConfigMaps = append(w.ConfigMaps, lint.ConfigMapUse{Name: textAt(ref, "name"), Key: key.Value})
		}
	}
	return w
}

func (o lintObject) containerAddresses(container *yaml.Node) (all []lint.Address) {
	env := map[string]*yaml.Node{}
	for _, variable := range nodesAt(container, "env") {
		for _, value := range nodesAt(variable, "value") {
			env[textAt(variable, "name")] = value
		}
	}
	all = o.settingAddresses(env)
	for _, field := range []string{"command", "args"} {
		flag := ""
		for _, arg := range nodesAt(container, field) {
			for _, a := range o.addresses(flag, arg) {
				a.Setting = field // the previous argument must not be printed
				all = append(all, a)
			}
			if flag = ""; strings.HasPrefix(arg.Value, "-") && !strings.Contains(arg.Value, "=") {
				flag = arg.Value
			}
		}
	}
	return all
}

// finishLint returns Manifests.Lint. assumed names the namespaces that have no manifest.
func (r *reader) finishLint(assumed []string) lint.Input {
	if r.lint == nil {
		return lint.Input{}
	}
	in := *r.lint
	in.Cluster, in.Workloads = r.objects.cluster, r.lintWorkloads()
	in.Cluster.Namespaces = slices.DeleteFunc(slices.Clone(in.Cluster.Namespaces), func(ns identity.Namespace) bool { return slices.Contains(assumed, ns.Name) })
	slices.SortStableFunc(in.Services, func(a, b lint.Service) int { return cmp.Compare(a.Object.Name, b.Object.Name) })
	slices.SortStableFunc(in.Backends, func(a, b lint.BackendRef) int { return cmp.Compare(a.Object.String(), b.Object.String()) })
	in.ForeignPolicies = slices.DeleteFunc(in.ForeignPolicies, func(f lint.ForeignPolicy) bool {
		_, wasRead := in.Policies[policy.Name{Namespace: cmp.Or(f.Object.Namespace, r.decoder.defaultNamespace), Name: f.Object.Name}]
		return f.File != "" && f.Object.Kind == "NetworkPolicy" && wasRead // the file is a backup or the policy's template
	})
	var unread noteList
	unread.addList("files that are hidden, encrypted, templates or invalid", slices.Sorted(slices.Values(slices.Concat(r.notes.unreadFiles, r.notes.skippedPaths))))
	unread.addList("empty files", r.notes.emptyFiles)
	unread.addList("workloads of an unknown form", slices.Sorted(slices.Values(r.notes.unreadWorkloads)))
	unread.addList("kinds", r.notes.omittedKinds())
	unread.addList("invalid objects", r.notes.toleratedErrors)
	in.UnreadInputs, in.ForeignPolicyCount = unread, len(r.notes.foreignPolicies)
	withObjects := *r.notes
	withObjects.unreadFiles = nil
	in.HasUnreadObjects = len(withObjects.omissions()) > 0
	return in
}

// lintWorkloads returns one pod for each controller and set of labels. A workload without pods counts too.
func (r *reader) lintWorkloads() (all []lint.Workload) {
	seen, hasPods := map[string]bool{}, map[*lint.Workload]bool{}
	add := func(p parsedPod, declared *lint.Workload, controller string) {
		w := *declared
		w.Pod, w.HasRealIP = p.Pod, p.declared.HasRealIP
		w.HostNetwork, w.Finished = p.hostNetwork, p.finished
		w.NodeIP, w.Ports = p.declared.NodeIP, p.declared.Ports // a running pod may have injected containers
		if key := fmt.Sprint(p.Namespace, "/", controller, p.Labels, p.finished); !seen[key] {
			all, seen[key] = append(all, w), true
		}
		hasPods[declared] = true
	}
	topLevel := slices.DeleteFunc(slices.Clone(r.objects.workloads), r.decoder.isOwnerInInput)
	byLabel := labelindex.Selectors{}
	for i, w := range topLevel {
		byLabel.Add(i, w.template.Namespace, w.podSelector())
	}
	for _, p := range r.objects.pods {
		if p.owner == nil {
			add(p, p.declared, p.Name)
			continue
		}
		declared, candidates := p.declared, byLabel.Candidates(p.Namespace, p.Labels)
		if i := slices.IndexFunc(candidates, func(n int) bool { return topLevel[n].ownsPod(p) }); i >= 0 {
			declared = topLevel[candidates[i]].template.declared
		}
		add(p, declared, p.owner.Name)
	}
	for _, w := range topLevel {
		if p := w.template; !hasPods[p.declared] {
			p.Labels, p.finished = w.labels[0], w.finished
			add(p, p.declared, p.Name)
		}
	}
	return all
}
