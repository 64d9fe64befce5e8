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
	"github.com/kithnet/kith/internal/nodefirewall"
	"github.com/kithnet/kith/overlay"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// objectLocation is an object's YAML node, and where it came from.
type objectLocation struct {
	file          string
	inDirectory   bool // the file was found by walking a directory
	fromAPIServer bool // the object was read from an API server
	node          *yaml.Node
	lineOffset    int    // added to the node's line numbers to get lines of the file
	name          string // the object's kind and name, once they are known
}

// reader accumulates the objects, errors and notes of all documents.
type reader struct {
	defaultNamespace string // namespace for objects that specify none
	defaultedCount   int    // number of objects that specify no namespace
	validationErrors []error
	fieldCache       map[reflect.Type]map[string][]int
	seenObjects      map[string]seenObject // keyed by objectKey
	hashSeed         maphash.Seed          // seed for the objects' content hashes
	// number of objects that are identical to an earlier object, and were ignored
	duplicateCount int
	// for a note: the rules of policies whose policyTypes omits the rules' direction
	ineffectiveRules []string
	cluster          policy.Cluster
	pods             []parsedPod
	workloads        []workload
	services         []serviceManifest
	autoscaled       map[string]bool // set of the workloads, by objectKey, that an autoscaler may scale above one pod
	specSchema       *crdSchema
	supersededPods   []string       // pods that are skipped because a newer pod has the same IP
	nonManifests     []string       // FILE:LINE of documents in directories that are not Kubernetes objects
	ignoredKinds     map[string]int // number of ignored objects, by kind
	// maps "KIND FIELD" of each ignored unknown field to the FILE:LINE of its first occurrence
	unknownFields map[string]string

	foreignPolicies, unreadWorkloads, unreadFiles, emptyFiles []string

	unknownModes              []string // objects whose kith.network/mode annotation is neither audit nor enforce
	invalidEnforcementWindows []string
	nullLabels                []string // labels without a value in the selectors of NetworkPolicies
	toleratedErrors           []string // errors in objects that the API server has already accepted
	refused                   map[policy.Name]string
	domainPolicyLocations     map[policy.Name]objectLocation // of the NetworkPolicies with domain names
	keepSources               bool                           // whether to store each policy's manifest in sources
	intercept                 func(Object) bool
	sources                   map[policy.Name][]byte

	evaluatesFirewalls bool
	firewalls          []NodeFirewall
	skippedFirewalls   []string
}

func newReader(namespace string) *reader {
	return &reader{
		defaultNamespace: namespace, fieldCache: map[reflect.Type]map[string][]int{}, hashSeed: maphash.MakeSeed(), seenObjects: map[string]seenObject{}, autoscaled: map[string]bool{},
		ignoredKinds: map[string]int{}, unknownFields: map[string]string{}, refused: map[policy.Name]string{},
		domainPolicyLocations: map[policy.Name]objectLocation{},
	}
}

func (r *reader) addFieldError(at objectLocation, field, problem string) {
	r.addErrorAtLine(at, lineOf(at.node, field), field, problem)
}

func (r *reader) addErrorAtLine(at objectLocation, line int, field, problem string) {
	r.validationErrors = append(r.validationErrors, &Mistake{File: at.file, Line: at.lineOffset + max(line, 1), Object: at.name, Field: field, Problem: problem})
}

// readDocument reads an object or a list of objects. It skips an empty document.
func (r *reader) readDocument(at objectLocation, preset metav1.TypeMeta) {
	switch {
	case r.intercept != nil && isBareList(at.node):
		r.readList(at, at.node, preset)
	case at.node.Tag != "!!null" || preset.APIVersion != "":
		r.readObject(at, preset)
	}
}

// isBareList reports whether node is a YAML list of objects. calicoctl accepts such a document, but kubectl does not,
// so it is read only for a caller that handles other plugins' objects.
func isBareList(node *yaml.Node) bool {
	return node.Kind == yaml.SequenceNode && slices.ContainsFunc(node.Content, func(item *yaml.Node) bool {
		return item.Kind == yaml.MappingNode && (stringField(item, "apiVersion") != "" || strings.HasSuffix(stringField(item, "kind"), "NetworkPolicy"))
	})
}

// readObject reads one object or list. preset is the item type of the enclosing list, if any, and applies if the object
// specifies no type.
func (r *reader) readObject(at objectLocation, preset metav1.TypeMeta) {
	if at.node.Kind == yaml.AliasNode {
		r.addFieldError(at, "", "is a YAML alias: replace it with the object")
		return
	}
	if at.node.Kind != yaml.MappingNode {
		r.rejectNonManifest(at, "", "is "+describeValue(at.node)+", want an object")
		return
	}
	t := metav1.TypeMeta{APIVersion: stringField(at.node, "apiVersion"), Kind: stringField(at.node, "kind")}
	if t == (metav1.TypeMeta{}) {
		t = preset
	}
	_, items := childNode(at.node, "items")
	if !strings.HasSuffix(t.Kind, "List") {
		items = nil
	}
	named := at
	named.name = kindAndName(at.node, t.Kind)
	r.rejectDuplicateKeys(named, items)
	switch {
	case t.Kind == "" && t.APIVersion == "" && at.inDirectory:
		r.ignoredKinds["documents without kind"]++
	case t.Kind == "":
		r.rejectNonManifest(at, "kind", "is missing")
	case t.APIVersion == "":
		r.rejectNonManifest(at, "apiVersion", "is missing")
	case items != nil:
		inside, _ := listItemType(t)
		r.readList(at, items, inside)
	case t == (metav1.TypeMeta{APIVersion: "v1", Kind: "List"}) || isPolicyKind(strings.TrimSuffix(t.Kind, "List")) && strings.HasSuffix(t.Kind, "List"):
		r.addFieldError(at, "items", "is missing")
	default:
		r.readByKind(at, t)
	}
}

// kindAndName returns an object's kind and name, for messages.
func kindAndName(node *yaml.Node, kind string) string {
	_, meta := childNode(node, "metadata")
	if meta == nil || kind == "" {
		return kind
	}
	return strings.TrimSuffix(kind+" "+strings.TrimPrefix(stringField(meta, "namespace")+"/"+stringField(meta, "name"), "/"), " ")
}

// rejectNonManifest handles a document that is not a Kubernetes object. This is an error if the file was named
// explicitly or the document looks like a policy. Otherwise it only causes a note, because repositories also contain
// patches and Helm values.
func (r *reader) rejectNonManifest(at objectLocation, field, problem string) {
	policy := policyGroup.MatchString(stringField(at.node, "apiVersion")) || strings.HasSuffix(stringField(at.node, "kind"), "NetworkPolicy")
	if kind := stringField(at.node, "kind"); !at.inDirectory || policy || isPolicyKind(kind) || kind == nodefirewall.Kind {
		r.addFieldError(at, field, problem)
		return
	}
	r.nonManifests = append(r.nonManifests, fmt.Sprintf("%s:%d", at.file, at.lineOffset+at.node.Line))
}

func (r *reader) readList(at objectLocation, items *yaml.Node, preset metav1.TypeMeta) {
	if items.Kind != yaml.SequenceNode && items.Tag != "!!null" {
		r.addFieldError(at, "items", "is "+describeValue(items)+", want a list (not an alias)")
		return
	}
	for _, item := range items.Content {
		r.readObject(objectLocation{file: at.file, fromAPIServer: at.fromAPIServer, node: item, lineOffset: at.lineOffset}, preset)
	}
}

// stringField returns the value of a string field, or "" if it is absent or not a string.
func stringField(node *yaml.Node, field string) string {
	if _, value := childNode(node, field); value != nil && resolveAlias(value).Tag == "!!str" {
		return resolveAlias(value).Value
	}
	return ""
}

// readByKind reads an object if its kind affects policy verdicts, and counts it as ignored otherwise.
func (r *reader) readByKind(at objectLocation, t metav1.TypeMeta) {
	group, version, _ := strings.Cut(t.APIVersion, "/")
	if !at.fromAPIServer && affectsVerdicts(t, group) && isTemplate(at.node) {
		r.addFieldError(at, "", templateProblem)
		return
	}
	switch {
	case strings.HasPrefix(t.Kind, "ENC["):
		r.addFieldError(at, "", "is encrypted with SOPS: decrypt it first")
	case r.intercept != nil && r.intercept(Object{t, at.file, at.lineOffset, at.node}):
	case t.APIVersion == "v1" && t.Kind == "Namespace":
		r.readNamespace(at)
	case t.APIVersion == "v1" && t.Kind == "Pod":
		r.readPod(at)
	case t.APIVersion == "v1" && t.Kind == "Node":
		r.readNode(at)
	case t.APIVersion == "networking.k8s.io/v1" && t.Kind == "NetworkPolicy":
		r.readNetworkPolicy(at)
	case group == policykube.ClusterGroup && slices.Contains(policykube.ClusterVersions(), version) && t.Kind == "ClusterNetworkPolicy":
		r.readClusterNetworkPolicy(at)
	case t.APIVersion == "v1" && t.Kind == "ConfigMap" && agentConfig(at) != "":
		r.readAgentConfig(at)
	case t.APIVersion == nodefirewall.APIVersion && t.Kind == gatewayKind:
		r.checkEgressGateway(at)
	case mayBeNodeFirewall(t):
		r.readNodeFirewall(at, t)
	case isForeignPolicy(group, t.Kind):
		r.foreignPolicies = append(r.foreignPolicies, at.describe(t.APIVersion+" "+t.Kind))
	case group == "kustomize.config.k8s.io":
		r.validationErrors = append(r.validationErrors, kustomizationError(at.file))
	case isPolicyKind(t.Kind) || group == "policy.networking.k8s.io" || group == "networking.k8s.io" && !slices.Contains(nonPolicyNetworkingKinds(), t.Kind):
		at.name = t.Kind
		r.addFieldError(at, "apiVersion", fmt.Sprintf("%s %s is not a supported policy type: %s", t.APIVersion, t.Kind, supportedPoliciesHint))
	case t.APIVersion == "v1" && t.Kind == "Service":
		r.readService(at)
	case t.APIVersion == "discovery.k8s.io/v1" && t.Kind == "EndpointSlice":
		r.readEndpointSlice(at)
	case group == "autoscaling" && t.Kind == "HorizontalPodAutoscaler":
		r.readAutoscaler(at)
	case isWorkload(t):
		r.readWorkload(at, t.Kind)
	default:
		r.readOtherKind(at, t.Kind)
	}
}

// nonPolicyNetworkingKinds returns the kinds of networking.k8s.io that are unrelated to policies. Any other unknown
// kind in that group is taken for a mistyped policy kind.
func nonPolicyNetworkingKinds() []string {
	return []string{"Ingress", "IngressClass", "IPAddress", "ServiceCIDR"}
}

// affectsVerdicts reports whether objects of this type can affect policy verdicts.
func affectsVerdicts(t metav1.TypeMeta, group string) bool {
	return strings.HasSuffix(group, "networking.k8s.io") || isPolicyKind(t.Kind) || isWorkload(t) ||
		t.APIVersion == "v1" && slices.Contains([]string{"Namespace", "Pod", "Node"}, t.Kind)
}

const supportedPoliciesHint = "Kith supports networking.k8s.io/v1 NetworkPolicy and policy.networking.k8s.io/v1beta1 or v1alpha2 ClusterNetworkPolicy"

// decodeObject decodes and validates an object, and reports whether the caller should use it. Unknown fields are
// errors, except inside the top-level fields listed in lenient. For an identical duplicate of an earlier object, it
// returns false without recording an error.
func (r *reader) decodeObject(at *objectLocation, kind string, to metav1.Object, lenient ...string) bool {
	before := len(r.validationErrors)
	at.name = kindAndName(at.node, kind)
	d := strictDecoder{
		fieldCache: r.fieldCache, lenientFields: lenient,
		fail: func(line int, field, problem string) { r.addErrorAtLine(*at, line, field, problem) },
		onUnknownField: func(line int, field string) {
			field = kind + " " + withoutIndex(field)
			if _, whole := to.(*workloadObject); !whole && r.unknownFields[field] == "" {
				r.unknownFields[field] = fmt.Sprintf("%s:%d", at.file, at.lineOffset+line)
			}
		},
	}
	d.decode(at.node, to)
	duplicate := r.validateMetadata(*at, kind, to, before)
	return !duplicate && (at.fromAPIServer || len(r.validationErrors) == before)
}

// withoutIndex removes the indexes from a field path: spec.containers[3].image becomes spec.containers[].image.
func withoutIndex(field string) string {
	return pathSegment.ReplaceAllStringFunc(field, func(s string) string {
		if strings.HasPrefix(s, "[") {
			return "[]"
		}
		return s
	})
}

// validateMetadata validates an object's metadata as the API server would, sets its default namespace, and records it
// in r.seenObjects. It reports whether the object is an identical duplicate of an earlier one. Errors from index since
// of r.validationErrors onward are not repeated.
func (r *reader) validateMetadata(at objectLocation, kind string, o metav1.Object, since int) (duplicate bool) {
	_, makesPods := o.(*workloadObject)
	generated := makesPods && o.GetName() == "" && o.GetGenerateName() != ""
	if generated {
		o.SetName(strings.TrimRight(o.GetGenerateName(), "-")) // the API server would append a random suffix
	}
	if o.GetName() == "" {
		if !r.alreadyReported("metadata.name", since) {
			r.addFieldError(at, "metadata.name", "is missing")
		}
		return false
	}
	if problems := validation.IsDNS1123Subdomain(o.GetName()); len(problems) > 0 {
		r.addFieldError(at, "metadata.name", problems[0])
	}
	r.setNamespace(kind, o)
	if problems := validation.IsDNS1123Label(o.GetNamespace()); o.GetNamespace() != "" && len(problems) > 0 {
		r.addFieldError(at, "metadata.namespace", problems[0])
	}
	r.validateLabels(at, o.GetLabels())
	here := seenObject{location: fmt.Sprintf("%s:%d", at.file, at.lineOffset+at.node.Line), hash: contentHash(r.hashSeed, at.node)}
	key := objectKey(kind, o.GetNamespace(), o.GetName())
	first, twice := r.seenObjects[key]
	switch {
	case !twice || generated:
		r.seenObjects[key] = here
	case first.hash == here.hash:
		r.duplicateCount++
		return true
	default:
		r.addFieldError(at, "", "is already defined at "+first.location)
	}
	return false
}

// alreadyReported reports whether r.validationErrors[since:] has an error for field, for one of its parents, or for one
// of its subfields.
func (r *reader) alreadyReported(field string, since int) bool {
	return slices.ContainsFunc(r.validationErrors[since:], func(err error) bool {
		m, ok := err.(*Mistake)
		return ok && m.Field != "" && (isSubfield(field, m.Field) || isSubfield(m.Field, field))
	})
}

func objectKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

// setNamespace sets the default namespace on a namespaced object that has none, as kubectl does. It clears the
// namespace of a cluster-scoped object.
func (r *reader) setNamespace(kind string, o metav1.Object) {
	switch {
	case kind == "Namespace" || kind == "Node" || kind == "ClusterNetworkPolicy" || kind == nodefirewall.Kind || kind == gatewayKind:
		o.SetNamespace("")
	case o.GetNamespace() == "":
		r.defaultedCount++
		o.SetNamespace(r.defaultNamespace)
	}
}

func (r *reader) validateLabels(at objectLocation, labels map[string]string) {
	_, meta := childNode(at.node, "metadata")
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		problems := append(validation.IsQualifiedName(key), validation.IsValidLabelValue(labels[key])...)
		if len(problems) == 0 {
			continue
		}
		line := at.node.Line
		if _, all := childNode(meta, "labels"); all != nil {
			if name, _ := childNode(all, key); name != nil {
				line = name.Line
			}
		}
		r.addErrorAtLine(at, line, "metadata.labels", fmt.Sprintf("%s=%q: %s", key, labels[key], problems[0]))
	}
}

func (r *reader) readNamespace(at objectLocation) {
	var o corev1.Namespace
	if !r.decodeObject(&at, "Namespace", &o, "spec", "status") {
		return
	}
	ns, err := identitykube.Namespace(&o)
	if err != nil {
		r.addFieldError(at, "", err.Error())
		return
	}
	if _, known := policy.ParseMode(ns.Mode); ns.Mode != "" && !known {
		r.unknownModes = append(r.unknownModes, "Namespace "+ns.Name)
	}
	r.cluster.Namespaces = append(r.cluster.Namespaces, ns)
}

func (r *reader) readNode(at objectLocation) {
	var o corev1.Node
	if !r.decodeObject(&at, "Node", &o, "spec", "status") {
		return
	}
	// Report invalid addresses here, because the agent would silently ignore them.
	for i, cidr := range o.Spec.PodCIDRs {
		r.validateCIDR(at, fmt.Sprintf("spec.podCIDRs[%d]", i), cidr)
	}
	if len(o.Spec.PodCIDRs) == 0 && o.Spec.PodCIDR != "" {
		r.validateCIDR(at, "spec.podCIDR", o.Spec.PodCIDR)
	}
	for i, a := range o.Status.Addresses {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			r.appendParsedIP(at, fmt.Sprintf("status.addresses[%d].address", i), a.Address, nil)
		}
	}
	// Agents reject a node's pod CIDRs if they conflict with another node's. Assume that there is no conflict, because
	// the manifests may not include all nodes.
	n := overlaykube.Node(&o)
	addresses, stated := n.Tell(n.All())
	r.cluster.Nodes = append(r.cluster.Nodes, policy.Node{
		Name: n.Name, Labels: n.Labels, PodCIDRs: n.Requested, Addresses: addresses, Stated: stated,
		Mesh: overlay.MeshAddresses(n.Requested),
	})
}

func (r *reader) validateCIDR(at objectLocation, field, s string) {
	if _, err := netip.ParsePrefix(s); err != nil {
		r.addFieldError(at, field, fmt.Sprintf("%q is not a CIDR: use the form 10.244.1.0/24", s))
	}
}

func (r *reader) appendParsedIP(at objectLocation, field, s string, to []netip.Addr) []netip.Addr {
	a, err := netip.ParseAddr(s)
	if err != nil {
		r.addFieldError(at, field, fmt.Sprintf("%q is not an address", s))
		return to
	}
	return append(to, a.Unmap())
}
