package manifest

import (
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// unevaluatedInput records the input of one version that the model of the cluster does not represent, so that a
// comparison can name what changed in it. A document is recorded unless the reader evaluates it, or
// cannotAffectConnections lists its type. The methods that add to it do nothing on a nil receiver.
//
// A comparison lists these changes as not compared:
//   - another kind, such as a HelmRelease or a Node, and the ConfigMaps and Secrets that may configure it;
//   - a values file, a patch, a template, or another file of up to 32 MiB that contains a policy or workload, but no
//     documentation;
//   - a removed pod, a new replica, or the template of a workload whose pods are in the input;
//   - the later effect of an enforcement period, or a Namespace's audit mode for policies outside the input;
//   - a Service's new target, if one version has no pod behind it;
//   - an error in only the old version, or a change beside a placeholder such as ${CIDR}.
type unevaluatedInput struct {
	seed    maphash.Seed // shared by both versions
	root    string       // the version's own path
	isOld   bool
	entries []unevaluatedEntry
	// scalars holds the values in the recorded documents. They include the names of the ConfigMaps and Secrets from
	// which a controller takes Helm values or variables.
	scalars map[string]bool
	// evaluatedSum is the sum of the hashes of all evaluated objects.
	evaluatedSum uint64
	// selectsReplicas means that a policy has a label that tells the pods of a StatefulSet apart.
	selectsReplicas bool
	verdictFields   verdictFields
}

// unevaluatedEntry is a file, a document, or a part of an object.
type unevaluatedEntry struct {
	name          string // the same in both versions
	file          string // of a document, relative to the root
	description   string
	hash          uint64
	isPart        bool   // the rest of the object is evaluated, and so is its addition or removal
	dataName      string // the name of a ConfigMap or Secret that matters only if another document refers to it
	mayHoldPolicy bool   // or create one, or decide whether one is enforced
	isEncrypted   bool   // by SOPS; the deletion counts even without a reference, but a rotation does not
	isTimed       bool   // a policy that starts or ends later; any other change may matter only then
	isReplicas    bool   // the pods of a StatefulSet beyond the two that are modeled
}

// cannotAffectConnections reports whether objects of a type can neither decide a connection, nor create or modify an
// object that does. The API groups of Kubernetes are not irrelevant as a whole: a mutating webhook, for example, can
// relabel pods.
func cannotAffectConnections(t metav1.TypeMeta) bool {
	oneOf := func(kinds ...string) bool { return slices.Contains(kinds, t.Kind) }
	switch group, _, _ := strings.Cut(t.APIVersion, "/"); group {
	case "v1":
		return oneOf("ServiceAccount", "PersistentVolume", "PersistentVolumeClaim", "LimitRange", "ResourceQuota", "Event")
	case "rbac.authorization.k8s.io", "storage.k8s.io", "snapshot.storage.k8s.io", "scheduling.k8s.io", "coordination.k8s.io",
		"apiextensions.k8s.io", "apiregistration.k8s.io", "flowcontrol.apiserver.k8s.io", "events.k8s.io", "policy":
		return true
	case "networking.k8s.io":
		return oneOf(nonPolicyNetworkingKinds()...)
	case "gateway.networking.k8s.io":
		return strings.HasSuffix(t.Kind, "Route")
	case "monitoring.coreos.com":
		return oneOf("ServiceMonitor", "PodMonitor", "PrometheusRule")
	case "cert-manager.io":
		return oneOf("Certificate")
	}
	return false
}

func isDataObject(t metav1.TypeMeta) bool {
	return t.APIVersion == "v1" && slices.Contains([]string{"ConfigMap", "Secret"}, t.Kind)
}

// addDocument records a document that was not evaluated.
func (u *unevaluatedInput) addDocument(src sourceObject, t metav1.TypeMeta) {
	if u == nil || cannotAffectConnections(t) {
		return
	}
	hasher := nodeHasher{u.seed, map[*yaml.Node]uint64{}}
	e := unevaluatedEntry{name: kindAndName(src.node, t.Kind), description: src.describe(t.Kind), hash: hasher.hash(src.node)}
	e.file, e.mayHoldPolicy = relativeName(u.root, src.file), t.Kind != kinds.TrafficHistory
	name := valueAtKeys(src.node, "metadata", "name")
	switch {
	case t.Kind == "" || name == nil:
		e.name, e.description = e.file, src.file
	case isDataObject(t) && !mayConfigurePolicies(src):
		e.dataName, e.isEncrypted = resolveAlias(name).Value, valueAtKeys(src.node, "sops") != nil
	default:
		for node := range hasher.known {
			u.scalars[node.Value] = true
		}
	}
	u.entries = append(u.entries, e)
}

// mayConfigurePolicies reports whether a ConfigMap or Secret has a policy, the agents' settings or Helm values, or
// describes a cluster or repository to Argo CD. An ApplicationSet finds such a Secret by its labels, and not by its
// name.
func mayConfigurePolicies(src sourceObject) bool {
	hasValues := valueAtKeys(src.node, "data", "values.yaml") != nil || valueAtKeys(src.node, "stringData", "values.yaml") != nil
	isForArgoCD := valueAtKeys(src.node, "metadata", "labels", "argocd.argoproj.io/secret-type") != nil
	return hasValues || isForArgoCD || agentConfig(src) != "" || embedsPolicy(src.node)
}

// addUncomparedParts records the parts of an evaluated object that the comparison does not cover.
func (u *unevaluatedInput) addUncomparedParts(src sourceObject, t metav1.TypeMeta) {
	if u == nil {
		return
	}
	hasher := nodeHasher{u.seed, map[*yaml.Node]uint64{}}
	add := func(part string, e unevaluatedEntry) {
		e.name, e.description = part+kindAndName(src.node, t.Kind), part+src.describe(t.Kind)
		u.entries = append(u.entries, e)
	}
	whole := nodeHasher{u.seed, map[*yaml.Node]uint64{}}
	u.evaluatedSum += whole.hash(src.node)
	if strings.HasSuffix(t.Kind, "NetworkPolicy") {
		for node := range whole.known {
			u.selectsReplicas = u.selectsReplicas || node.Value == appsv1.PodIndexLabel || node.Value == appsv1.StatefulSetPodNameLabel
		}
	}
	annotation := func(key string) *yaml.Node { return valueAtKeys(src.node, "metadata", "annotations", key) }
	switch template := valueAtKeys(src.node, "spec", "template"); {
	case mayBeLater(annotation(policy.EnforceFromKey)) || mayBeLater(annotation(policy.EnforceUntilKey)):
		add("the later effect of ", unevaluatedEntry{isTimed: true, mayHoldPolicy: true})
	case t.Kind == "StatefulSet" && isWorkload(t):
		add("any further replicas of ", unevaluatedEntry{hash: whole.hash(src.node), isReplicas: true})
	case t.Kind == "Namespace" && annotation(identity.ModeKey) != nil:
		if policy.IsAuditMode(stringField(valueAtKeys(src.node, "metadata", "annotations"), identity.ModeKey)) {
			add("audit mode for any policies outside the input in ", unevaluatedEntry{mayHoldPolicy: true})
		}
	case t.Kind == "Node":
		add("the labels of ", unevaluatedEntry{hash: hasher.hash(valueAtKeys(src.node, "metadata", "labels")), isPart: true})
		add("the addresses of ", unevaluatedEntry{hash: hasher.hash(valueAtKeys(src.node, "status", "addresses")), isPart: true})
	case template != nil && !isWorkload(t):
		hasher.known[template] = 0
		add("the fields beside the pod template of ", unevaluatedEntry{hash: hasher.hash(valueAtKeys(src.node, "spec")), isPart: true})
	}
}

// mayBeLater reports whether a value is present, and is not a time in the past.
func mayBeLater(value *yaml.Node) bool {
	if value == nil {
		return false
	}
	src, ok := policy.ParseTime(resolveAlias(value).Value)
	return !ok || src.After(time.Now())
}

// addTemplate records the pod template of a workload that is represented by its running pods or by its owner.
func (u *unevaluatedInput) addTemplate(w workload) {
	if u == nil {
		return
	}
	name := "the future pods of " + w.key()
	hash := maphash.String(u.seed, fmt.Sprint(w.template.Labels, w.template.Ports, w.template.hostNetwork))
	u.entries = append(u.entries, unevaluatedEntry{name: name, description: name, hash: hash, isPart: w.owner == nil})
}

// addFile records a file that was not parsed.
func (u *unevaluatedInput) addFile(name string, data []byte) {
	if u != nil {
		u.entries = append(u.entries, unevaluatedEntry{name: relativeName(u.root, name), description: name, hash: maphash.Bytes(u.seed, data), mayHoldPolicy: true})
	}
}

// unevaluatedChanges returns Manifests.UnevaluatedChanges for both versions.
func unevaluatedChanges(before, after *unevaluatedInput) (removed, changed []string) {
	if isDirectory(before.root) && isDirectory(after.root) {
		qualifyRepeatedNames(before, after)
	}
	onlyBefore, onlyAfter := before.differencesFrom(after), after.differencesFrom(before)
	maps.DeleteFunc(onlyBefore, func(name string, _ []string) bool { return onlyAfter[name] != nil })
	list := func(byName map[string][]string) []string {
		all := slices.Concat(slices.Collect(maps.Values(byName))...)
		slices.Sort(all)
		return slices.Compact(all)
	}
	return list(onlyBefore), list(onlyAfter)
}

// mayHaveChangedPolicy reports whether other lacks or changes an entry that may hold a policy.
func (u *unevaluatedInput) mayHaveChangedPolicy(other *unevaluatedInput) bool {
	differences := u.differencesFrom(other)
	return slices.ContainsFunc(u.entries, func(e unevaluatedEntry) bool { return e.mayHoldPolicy && differences[e.name] != nil })
}

// qualifyRepeatedNames adds the file to each name that a version has more than once. Such documents usually belong to
// different environments, so one cannot stand for another.
func qualifyRepeatedNames(versions ...*unevaluatedInput) {
	repeated := map[string]bool{}
	for _, u := range versions {
		seen := map[string]bool{}
		for _, e := range u.entries {
			repeated[e.name] = repeated[e.name] || seen[e.name]
			seen[e.name] = true
		}
	}
	for _, u := range versions {
		for i, e := range u.entries {
			if repeated[e.name] {
				u.entries[i].name += " in " + e.file
			}
		}
	}
}

// differencesFrom describes the entries that other lacks or has with other content. The result is keyed by their names.
func (u *unevaluatedInput) differencesFrom(other *unevaluatedInput) map[string][]string {
	unmatched := map[string][]uint64{}
	for _, e := range other.entries {
		unmatched[e.name] = append(unmatched[e.name], e.hash)
	}
	differences := map[string][]string{}
	for _, e := range u.entries {
		hashes, inBoth := unmatched[e.name]
		switch i := slices.Index(hashes, e.hash); {
		case e.isTimed && u.evaluatedSum != other.evaluatedSum:
			differences[e.name] = append(differences[e.name], escapeNewlines(e.description))
		case i >= 0:
			unmatched[e.name] = slices.Delete(hashes, i, i+1)
		case e.isPart && !inBoth, e.isReplicas && !u.selectsReplicas:
		case e.dataName == "" || u.scalars[e.dataName], e.isEncrypted && u.isOld && !inBoth:
			differences[e.name] = append(differences[e.name], escapeNewlines(e.description))
		}
	}
	return differences
}

// nodeHasher hashes YAML independently of its key order and formatting. It follows aliases, but visits each node only
// once, because aliases can expand a small text enormously.
type nodeHasher struct {
	seed  maphash.Seed
	known map[*yaml.Node]uint64
}

func (h nodeHasher) hash(node *yaml.Node) uint64 {
	if node == nil {
		return 0
	}
	node = resolveAlias(node)
	if sum, visited := h.known[node]; visited {
		return sum
	}
	h.known[node] = 0 // an alias may refer to a node that contains it
	sum := maphash.Comparable(h.seed, [2]string{yaml11Tag(node), node.Value})
	for i, child := range node.Content {
		switch {
		case node.Kind != yaml.MappingNode:
			sum = maphash.Comparable(h.seed, [2]uint64{sum, h.hash(child)})
		case i%2 == 1:
			sum += maphash.Comparable(h.seed, [2]uint64{h.hash(node.Content[i-1]), h.hash(child)})
		}
	}
	h.known[node] = sum
	return sum
}
