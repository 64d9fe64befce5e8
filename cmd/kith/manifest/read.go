package manifest

import (
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"go.yaml.in/yaml/v3"

	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/overlay"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// objectLocation is an object's YAML node, and where it came from.
type place struct {
	file   string
	found  bool // the file was found by walking a directory
	live   bool // the object was read from an API server
	node   *yaml.Node
	before int    // added to the node's line numbers to get lines of the file
	name   string // the object's kind and name, once they are known
}

// reader accumulates the objects, errors and notes of all documents.
type reader struct {
	home       string // namespace for objects that specify none
	unnamed    int    // number of objects that specify no namespace
	mistakes   []error
	fields     map[reflect.Type]map[string][]int
	seen       map[string]seenObject // keyed by objectKey
	seed       maphash.Seed          // seed for the objects' content hashes
	again      int                   // number of objects that are identical to an earlier one
	idleRules  []string              // directions of policies that have rules but are missing from policyTypes
	cluster    policy.Cluster
	pods       []pod
	workloads  []workload
	services   []service
	scaled     map[string]bool // objectKeys of the workloads that an autoscaler may scale above one pod
	limits     *limits
	late       []string          // pods whose IPs belong to newer pods
	others     []string          // FILE:LINE of documents in directories that are not Kubernetes objects
	passedOver map[string]int    // number of ignored objects, by kind
	newer      map[string]string // maps each unknown field, with its kind, to the FILE:LINE of its first use

	foreign, unreadWorkloads, unreadFiles, emptyFiles []string

	unknownModes []string // objects with an invalid mode annotation
	unknownTimes []string
	tolerated    []string // errors in objects that the API server has already accepted
	refused      map[policy.Name]string
	keep         bool // whether to store each policy's manifest in sources
	intercept    func(Object) bool
	sources      map[policy.Name][]byte
}

func newReader(namespace string) *reader {
	return &reader{
		home: namespace, fields: map[reflect.Type]map[string][]int{}, seed: maphash.MakeSeed(), seen: map[string]seenObject{}, scaled: map[string]bool{},
		passedOver: map[string]int{}, newer: map[string]string{}, refused: map[policy.Name]string{},
	}
}

func (r *reader) fail(at place, field, problem string) {
	r.failLine(at, lineOf(at.node, field), field, problem)
}

func (r *reader) failLine(at place, line int, field, problem string) {
	r.mistakes = append(r.mistakes, &Mistake{File: at.file, Line: at.before + max(line, 1), Object: at.name, Field: field, Problem: problem})
}

// readDocument reads an object or a list of objects. It skips an empty document.
func (r *reader) document(at place, preset metav1.TypeMeta) {
	if at.node.Tag != "!!null" || preset.APIVersion != "" {
		r.object(at, preset)
	}
}

// readObject reads one object or list. preset is the type to assume if the object has none, taken from its enclosing
// list.
func (r *reader) object(at place, preset metav1.TypeMeta) {
	if at.node.Kind == yaml.AliasNode {
		r.fail(at, "", "is a YAML alias: replace it with the object")
		return
	}
	if at.node.Kind != yaml.MappingNode {
		r.noManifest(at, "", "is "+shown(at.node)+", want an object")
		return
	}
	t := metav1.TypeMeta{APIVersion: text(at.node, "apiVersion"), Kind: text(at.node, "kind")}
	if t == (metav1.TypeMeta{}) {
		t = preset
	}
	_, items := child(at.node, "items")
	if !strings.HasSuffix(t.Kind, "List") {
		items = nil
	}
	named := at
	named.name = nameOf(at.node, t.Kind)
	r.unique(named, items)
	switch {
	case t.Kind == "" && t.APIVersion == "" && at.found:
		r.passedOver["documents without kind"]++
	case t.Kind == "":
		r.noManifest(at, "kind", "is missing")
	case t.APIVersion == "":
		r.noManifest(at, "apiVersion", "is missing")
	case items != nil:
		inside, _ := isList(t)
		r.list(at, items, inside)
	case t == (metav1.TypeMeta{APIVersion: "v1", Kind: "List"}) || isPolicy(strings.TrimSuffix(t.Kind, "List")) && strings.HasSuffix(t.Kind, "List"):
		r.fail(at, "items", "is missing")
	default:
		r.kind(at, t)
	}
}

// kindAndName returns an object's kind and name, for messages.
func nameOf(node *yaml.Node, kind string) string {
	_, meta := child(node, "metadata")
	if meta == nil || kind == "" {
		return kind
	}
	return strings.TrimSuffix(kind+" "+strings.TrimPrefix(text(meta, "namespace")+"/"+text(meta, "name"), "/"), " ")
}

// rejectNonManifest reports a document that is not a Kubernetes object. In a file found in a directory it is only
// noted, unless it looks like a policy, because repositories also contain patches and template values.
func (r *reader) noManifest(at place, field, problem string) {
	policy := strings.Contains(text(at.node, "apiVersion"), "networking.k8s.io") || strings.HasSuffix(text(at.node, "kind"), "NetworkPolicy")
	if !at.found || policy || isPolicy(text(at.node, "kind")) {
		r.fail(at, field, problem)
		return
	}
	r.others = append(r.others, fmt.Sprintf("%s:%d", at.file, at.before+at.node.Line))
}

func (r *reader) list(at place, items *yaml.Node, preset metav1.TypeMeta) {
	if items.Kind != yaml.SequenceNode && items.Tag != "!!null" {
		r.fail(at, "items", "is "+shown(items)+", want a list (not an alias)")
		return
	}
	for _, item := range items.Content {
		r.object(place{file: at.file, live: at.live, node: item, before: at.before}, preset)
	}
}

// stringField returns the value of a string field, or "" if it is absent or not a string.
func text(node *yaml.Node, field string) string {
	if _, value := child(node, field); value != nil && follow(value).Tag == "!!str" {
		return follow(value).Value
	}
	return ""
}

// readByKind reads an object if its kind affects policy verdicts, and counts it as ignored otherwise.
func (r *reader) kind(at place, t metav1.TypeMeta) {
	group, version, _ := strings.Cut(t.APIVersion, "/")
	if !at.live && decides(t, group) && isTemplate(at.node) {
		r.fail(at, "", templateProblem)
		return
	}
	switch {
	case strings.HasPrefix(t.Kind, "ENC["):
		r.fail(at, "", "is encrypted with SOPS: decrypt it first")
	case r.intercept != nil && r.intercept(Object{t, at.file, at.before, at.node}):
	case t.APIVersion == "v1" && t.Kind == "Namespace":
		r.namespace(at)
	case t.APIVersion == "v1" && t.Kind == "Pod":
		r.pod(at)
	case t.APIVersion == "v1" && t.Kind == "Node":
		r.node(at)
	case t.APIVersion == "networking.k8s.io/v1" && t.Kind == "NetworkPolicy":
		r.networkPolicy(at)
	case group == policykube.ClusterGroup && slices.Contains(policykube.ClusterVersions(), version) && t.Kind == "ClusterNetworkPolicy":
		r.clusterNetworkPolicy(at)
	case isForeignPolicy(group, t.Kind):
		r.foreign = append(r.foreign, at.located(t.APIVersion+" "+t.Kind))
	case group == "kustomize.config.k8s.io":
		r.mistakes = append(r.mistakes, kustomizationMistake(at.file))
	case isPolicy(t.Kind) || group == "policy.networking.k8s.io" || group == "networking.k8s.io" && !slices.Contains(otherNetworking(), t.Kind):
		at.name = t.Kind
		r.fail(at, "apiVersion", fmt.Sprintf("%s %s is not a supported policy type: %s", t.APIVersion, t.Kind, knownPolicies))
	case t.APIVersion == "v1" && t.Kind == "Service":
		r.service(at)
	case group == "autoscaling" && t.Kind == "HorizontalPodAutoscaler":
		r.autoscaler(at)
	case isWorkload(t):
		r.workload(at, t.Kind)
	default:
		r.otherKind(at, t.Kind)
	}
}

// nonPolicyNetworkingKinds returns the kinds of networking.k8s.io that are unrelated to policies. Any other unknown
// kind in that group is taken for a mistyped policy kind.
func otherNetworking() []string {
	return []string{"Ingress", "IngressClass", "IPAddress", "ServiceCIDR"}
}

// affectsVerdicts reports whether objects of this type can affect policy verdicts.
func decides(t metav1.TypeMeta, group string) bool {
	return strings.HasSuffix(group, "networking.k8s.io") || isPolicy(t.Kind) || isWorkload(t) ||
		t.APIVersion == "v1" && slices.Contains([]string{"Namespace", "Pod", "Node"}, t.Kind)
}

const knownPolicies = "Kith supports networking.k8s.io/v1 NetworkPolicy and policy.networking.k8s.io/v1beta1 or v1alpha2 ClusterNetworkPolicy"

// decodeObject decodes an object strictly, except below the fields in lenient, and reports whether it can be used. An
// identical duplicate of an earlier object cannot be used, but is not an error.
func (r *reader) take(at *place, kind string, to metav1.Object, open ...string) bool {
	before := len(r.mistakes)
	at.name = nameOf(at.node, kind)
	d := decoder{
		fields: r.fields, open: open,
		fail: func(line int, field, problem string) { r.failLine(*at, line, field, problem) },
		unknown: func(line int, field string) {
			field = kind + " " + withoutIndex(field)
			if _, whole := to.(*workloadObject); !whole && r.newer[field] == "" {
				r.newer[field] = fmt.Sprintf("%s:%d", at.file, at.before+line)
			}
		},
	}
	d.decode(at.node, to)
	again := r.metadata(*at, kind, to, before)
	return !again && (at.live || len(r.mistakes) == before)
}

// withoutIndex removes the indexes from a field path: spec.containers[3].image becomes spec.containers[].image.
func withoutIndex(field string) string {
	return step.ReplaceAllStringFunc(field, func(s string) string {
		if strings.HasPrefix(s, "[") {
			return "[]"
		}
		return s
	})
}

// validateMetadata validates an object's metadata as the API server would, except for fields that already have an error
// in r.mistakes[since:]. It reports whether the object is an identical duplicate of an earlier one.
func (r *reader) metadata(at place, kind string, o metav1.Object, since int) (again bool) {
	_, makesPods := o.(*workloadObject)
	generated := makesPods && o.GetName() == "" && o.GetGenerateName() != ""
	if generated {
		o.SetName(strings.TrimRight(o.GetGenerateName(), "-")) // the API server would append a random suffix
	}
	if o.GetName() == "" {
		if !r.isKnown("metadata.name", since) {
			r.fail(at, "metadata.name", "is missing")
		}
		return false
	}
	if problems := validation.IsDNS1123Subdomain(o.GetName()); len(problems) > 0 {
		r.fail(at, "metadata.name", problems[0])
	}
	r.setNamespace(kind, o)
	if problems := validation.IsDNS1123Label(o.GetNamespace()); o.GetNamespace() != "" && len(problems) > 0 {
		r.fail(at, "metadata.namespace", problems[0])
	}
	r.labels(at, o.GetLabels())
	here := seenObject{where: fmt.Sprintf("%s:%d", at.file, at.before+at.node.Line), digest: digest(r.seed, at.node)}
	key := objectKey(kind, o.GetNamespace(), o.GetName())
	first, twice := r.seen[key]
	switch {
	case !twice || generated:
		r.seen[key] = here
	case first.digest == here.digest:
		r.again++
		return true
	default:
		r.fail(at, "", "is already defined at "+first.where)
	}
	return false
}

// alreadyReported reports whether r.mistakes[since:] has an error for field, for one of its parents, or for one of its
// subfields.
func (r *reader) isKnown(field string, since int) bool {
	return slices.ContainsFunc(r.mistakes[since:], func(err error) bool {
		m, ok := err.(*Mistake)
		return ok && m.Field != "" && (isBelow(field, m.Field) || isBelow(m.Field, field))
	})
}

func objectKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

// setNamespace gives a namespaced object without a namespace the default one, as kubectl does, and clears the namespace
// of a cluster-scoped object.
func (r *reader) setNamespace(kind string, o metav1.Object) {
	switch {
	case kind == "Namespace" || kind == "Node" || kind == "ClusterNetworkPolicy":
		o.SetNamespace("")
	case o.GetNamespace() == "":
		r.unnamed++
		o.SetNamespace(r.home)
	}
}

func (r *reader) labels(at place, labels map[string]string) {
	_, meta := child(at.node, "metadata")
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		problems := append(validation.IsQualifiedName(key), validation.IsValidLabelValue(labels[key])...)
		if len(problems) == 0 {
			continue
		}
		line := at.node.Line
		if _, all := child(meta, "labels"); all != nil {
			if name, _ := child(all, key); name != nil {
				line = name.Line
			}
		}
		r.failLine(at, line, "metadata.labels", fmt.Sprintf("%s=%q: %s", key, labels[key], problems[0]))
	}
}

func (r *reader) namespace(at place) {
	var o corev1.Namespace
	if !r.take(&at, "Namespace", &o, "spec", "status") {
		return
	}
	ns, err := identitykube.Namespace(&o)
	if err != nil {
		r.fail(at, "", err.Error())
		return
	}
	if _, known := policy.ParseMode(ns.Mode); ns.Mode != "" && !known {
		r.unknownModes = append(r.unknownModes, "Namespace "+ns.Name)
	}
	r.cluster.Namespaces = append(r.cluster.Namespaces, ns)
}

func (r *reader) node(at place) {
	var o corev1.Node
	if !r.take(&at, "Node", &o, "spec", "status") {
		return
	}
	// Report invalid addresses here, because the agent would silently ignore them.
	for i, cidr := range o.Spec.PodCIDRs {
		r.prefix(at, fmt.Sprintf("spec.podCIDRs[%d]", i), cidr)
	}
	if len(o.Spec.PodCIDRs) == 0 && o.Spec.PodCIDR != "" {
		r.prefix(at, "spec.podCIDR", o.Spec.PodCIDR)
	}
	for i, a := range o.Status.Addresses {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			r.address(at, fmt.Sprintf("status.addresses[%d].address", i), a.Address, nil)
		}
	}
	// Assume that the requested pod CIDRs are granted: the manifests may not include all nodes, so conflicts cannot be
	// checked.
	n := overlaykube.Node(&o)
	addresses, stated := n.Tell(n.All())
	r.cluster.Nodes = append(r.cluster.Nodes, policy.Node{
		Name: n.Name, Labels: n.Labels, PodCIDRs: n.Requested, Addresses: addresses, Stated: stated,
		Mesh: overlay.MeshAddresses(n.Requested),
	})
}

func (r *reader) prefix(at place, field, s string) {
	if _, err := netip.ParsePrefix(s); err != nil {
		r.fail(at, field, fmt.Sprintf("%q is not a CIDR: use the form 10.244.1.0/24", s))
	}
}

func (r *reader) address(at place, field, s string, to []netip.Addr) []netip.Addr {
	a, err := netip.ParseAddr(s)
	if err != nil {
		r.fail(at, field, fmt.Sprintf("%q is not an address", s))
		return to
	}
	return append(to, a.Unmap())
}
