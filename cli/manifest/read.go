package manifest

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/input"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/overlay"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/lint"
	"github.com/kithnet/kith/policy/suggest"
)

// sourceObject is an object's YAML node, and where it came from.
type sourceObject struct {
	file          string
	inDirectory   bool // the file was found by walking a directory
	fromAPIServer bool // the object was read from an API server
	node          *yaml.Node
	lineOffset    int    // added to the node's line numbers to get lines of the file
	name          string // the object's kind and name, once they are known

	allowsPlaceholders bool // a value such as ${NAME} is no error, because the object is not evaluated
}

// reader reads documents, and passes each object to the method for its kind. Such a method decodes the object with
// decoder, adds the result to objects, and records in notes what it skipped.
type reader struct {
	decoder *objectDecoder
	objects *objectSet
	notes   *inputNotes
	// unevaluated is nil unless two versions are read for a comparison.
	unevaluated *unevaluatedInput
	// lint is nil without Source.Lint.
	lint      *lint.Input
	frontends frontendSet
	suggest   SuggestInput

	intercept          func(Object) bool   // see Source.Intercept
	lintFileName       func(string) string // see Source.LintFileName
	keepSources        bool                // see Source.KeepSources
	evaluatesFirewalls bool                // see Source.NodeFirewalls
	sourceMaxElements  int                 // see Source.MaxElements
}

func newReader(s Source) *reader {
	notes := newInputNotes()
	decoder := newObjectDecoder(cmp.Or(s.Namespace, "default"), notes)
	return &reader{
		decoder: decoder, objects: newObjectSet(), notes: notes, lint: newLintInput(s), lintFileName: s.LintFileName,
		frontends: frontendSet{routed: map[portReference]bool{}},
		suggest:   SuggestInput{Templates: map[suggest.Target]suggest.Template{}, NamespacePolicies: map[policy.Name]bool{}},
		intercept: s.Intercept, keepSources: s.KeepSources, evaluatesFirewalls: s.NodeFirewalls, sourceMaxElements: s.MaxElements,
	}
}

// readFile reads the objects in a file. An invalid file that was found in a directory is skipped, unless it may contain
// objects that affect policy.
func (r *reader) readFile(f inputFile, data []byte) {
	if !f.inDirectory && len(bytes.TrimSpace(data)) == 0 {
		r.notes.emptyFiles = append(r.notes.emptyFiles, f.name)
	}
	errorCount, objects := len(r.decoder.validationErrors), len(r.decoder.seenObjects)
	r.readDocuments(f, data)
	if f.inDirectory && len(r.decoder.validationErrors) > errorCount && len(r.decoder.seenObjects) == objects && !mayAffectPolicy(data) {
		r.decoder.validationErrors = r.decoder.validationErrors[:errorCount]
		r.notes.unreadFiles = append(r.notes.unreadFiles, f.name)
		r.collectSkippedFile(f.name, data)
		r.unevaluated.addFile(f.name, data)
	} else if input.IsCiphertext(data) { // such text can be a valid YAML scalar
		r.collectSkippedFile(f.name, data)
	}
}

// readDocuments reads all documents of a file, and collects their errors.
func (r *reader) readDocuments(f inputFile, data []byte) {
	for p := range parseChunks(data) {
		if p.tooLarge != nil {
			r.decoder.addErrorAtLine(sourceObject{file: f.name, lineOffset: p.lineOffset}, 1, "", p.tooLarge.Error()+"; split it with ---")
		}
		for _, node := range p.documents {
			src := sourceObject{file: f.name, inDirectory: f.inDirectory && p.impliedType == (metav1.TypeMeta{}), fromAPIServer: f.live, node: node, lineOffset: p.lineOffset}
			if bytes.Contains(p.text, []byte("<<")) {
				r.decoder.expandMergeKeys(src)
			}
			r.readDocument(src, p.impliedType)
		}
		if p.err != nil {
			m := yamlSyntaxError(f.name, p.text, p.err)
			if m.Line += p.lineOffset; bytes.Contains(p.text, []byte("{{")) {
				m.Problem = templateProblem
			}
			r.decoder.validationErrors = append(r.decoder.validationErrors, m)
			if r.decoder.readsOldVersion && p.isValidOnceSubstituted() {
				r.decoder.outcomes[m] = objectUnknown
			}
		}
	}
}

// readLiveObjects reads object lists from an API server.
func (r *reader) readLiveObjects(data []byte) {
	defer r.decoder.downgradeToNotes(len(r.decoder.validationErrors))
	r.readDocuments(inputFile{name: "the cluster", live: true}, data)
}

// readDocument reads an object or a list of objects. It skips an empty document.
func (r *reader) readDocument(src sourceObject, impliedType metav1.TypeMeta) {
	switch {
	case r.intercept != nil && isBareList(src.node):
		r.readList(src, src.node, impliedType)
	case src.node.Tag != "!!null" || impliedType.APIVersion != "":
		r.readObject(src, impliedType)
	}
}

// isBareList reports whether node is a YAML list of objects. calicoctl accepts such a document, but kubectl does not,
// so it is read only for a caller that handles other plugins' objects.
func isBareList(node *yaml.Node) bool {
	return node.Kind == yaml.SequenceNode && slices.ContainsFunc(node.Content, func(item *yaml.Node) bool {
		return item.Kind == yaml.MappingNode && (stringField(item, "apiVersion") != "" || strings.HasSuffix(stringField(item, "kind"), "NetworkPolicy"))
	})
}

// readObject reads one object or list. impliedType is the item type of the enclosing list, if any, and applies if the
// object specifies no type.
func (r *reader) readObject(src sourceObject, impliedType metav1.TypeMeta) {
	if src.node.Kind == yaml.AliasNode {
		r.decoder.addFieldError(src, "", "is a YAML alias: replace it with the object")
		return
	}
	if src.node.Kind != yaml.MappingNode {
		r.decoder.rejectNonManifest(src, "", "is "+describeType(src.node)+", want an object")
		r.unevaluated.addDocument(src, metav1.TypeMeta{})
		return
	}
	t := metav1.TypeMeta{APIVersion: stringField(src.node, "apiVersion"), Kind: stringField(src.node, "kind")}
	if t == (metav1.TypeMeta{}) {
		t = impliedType
	}
	_, items := childNode(src.node, "items")
	if !strings.HasSuffix(t.Kind, "List") {
		items = nil
	}
	named := src
	named.name = kindAndName(src.node, t.Kind)
	since := len(r.decoder.validationErrors)
	r.decoder.rejectDuplicateKeys(named, items)
	if r.decoder.readsOldVersion && len(r.decoder.validationErrors) > since {
		keepLastKeys(src.node)
		r.readObject(src, impliedType) // its type may have changed
		return
	}
	switch {
	case t == (metav1.TypeMeta{}) && src.inDirectory && embedsPolicy(src.node):
		r.notes.embeddedPolicies = append(r.notes.embeddedPolicies, src.file)
	case t == (metav1.TypeMeta{}) && src.inDirectory:
		r.notes.ignoredKinds["documents without kind"]++
	case t.Kind == "":
		r.decoder.rejectNonManifest(src, "kind", "is missing")
	case t.APIVersion == "":
		r.decoder.rejectNonManifest(src, "apiVersion", "is missing")
	case items != nil:
		inside, _ := listItemType(t)
		r.readList(src, items, inside)
		return
	case t == (metav1.TypeMeta{APIVersion: "v1", Kind: "List"}) || isPolicyKind(strings.TrimSuffix(t.Kind, "List")) && strings.HasSuffix(t.Kind, "List"):
		r.decoder.addFieldError(src, "items", "is missing")
	default:
		r.collectFrontends(src, t)
		r.collectPodCIDRs(src, t)
		if r.lint != nil {
			r.collectForLint(src, t)
		}
		r.unevaluated.addVerdictFields(src, t)
		read := r.readByKind
		if r.decoder.readsOldVersion {
			read = r.readOldObject
		}
		if evaluated := read(src, t); evaluated {
			r.unevaluated.addUncomparedParts(src, t)
			return
		}
	}
	r.unevaluated.addDocument(src, t)
}

// kindAndName returns an object's kind and name, for messages.
func kindAndName(node *yaml.Node, kind string) string {
	_, meta := childNode(node, "metadata")
	if meta == nil || kind == "" {
		return kind
	}
	return strings.TrimSuffix(kind+" "+strings.TrimPrefix(stringField(meta, "namespace")+"/"+stringField(meta, "name"), "/"), " ")
}

func (r *reader) readList(src sourceObject, items *yaml.Node, impliedType metav1.TypeMeta) {
	if items.Kind != yaml.SequenceNode && items.Tag != "!!null" {
		r.decoder.addFieldError(src, "items", "is "+describeType(items)+", want a list (not an alias)")
		return
	}
	for _, item := range items.Content {
		r.readObject(sourceObject{file: src.file, fromAPIServer: src.fromAPIServer, node: item, lineOffset: src.lineOffset}, impliedType)
	}
}

// stringField returns the value of a string field, or "" if it is absent or not a string.
func stringField(node *yaml.Node, field string) string {
	if _, value := childNode(node, field); value != nil && (resolveAlias(value).Tag == "!!str" || yaml11Tag(resolveAlias(value)) == "!!str") {
		return resolveAlias(value).Value
	}
	return ""
}

// readByKind reads an object if its kind affects policy verdicts, and counts it as ignored otherwise. It reports
// whether the result accounts for the object, as a part of the model or as an error.
func (r *reader) readByKind(src sourceObject, t metav1.TypeMeta) (evaluated bool) {
	group, version, _ := strings.Cut(t.APIVersion, "/")
	if !src.fromAPIServer && affectsVerdicts(t, group) && isTemplate(src.node) {
		r.decoder.addFieldError(src, "", templateProblem)
		return true
	}
	switch {
	case strings.HasPrefix(t.Kind, "ENC["):
		defer r.decoder.setOutcome(len(r.decoder.validationErrors), objectUnknown)
		r.decoder.addFieldError(src, "", "is encrypted with SOPS: decrypt it first")
	case r.intercept != nil && r.intercept(Object{t, src.file, src.lineOffset, src.node}):
	case t.APIVersion == "v1" && t.Kind == "Namespace":
		r.readNamespace(src)
	case t.APIVersion == "v1" && t.Kind == "Pod":
		r.readPod(src)
	case t.APIVersion == "v1" && t.Kind == "Node":
		r.readNode(src)
	case t.APIVersion == "networking.k8s.io/v1" && t.Kind == "NetworkPolicy":
		r.readNetworkPolicy(src)
	case group == policykube.ClusterGroup && slices.Contains(policykube.ClusterVersions(), version) && t.Kind == "ClusterNetworkPolicy":
		r.readClusterNetworkPolicy(src)
	case t.APIVersion == "v1" && t.Kind == "ConfigMap" && agentConfig(src) != "":
		r.readAgentConfig(src)
		return false // the model has only two of the settings
	case mayBeKithKind(t):
		return r.readKithKind(src, t)
	case isForeignPolicy(group, t.Kind):
		r.notes.foreignPolicies = append(r.notes.foreignPolicies, src.describe(t.APIVersion+" "+t.Kind))
		return false
	case group == "kustomize.config.k8s.io":
		r.decoder.validationErrors = append(r.decoder.validationErrors, kustomizationError(src.file))
	case isPolicyKind(t.Kind) || group == "policy.networking.k8s.io" || group == "networking.k8s.io" && !slices.Contains(nonPolicyNetworkingKinds(), t.Kind):
		src.name = t.Kind
		r.decoder.addFieldError(src, "apiVersion", fmt.Sprintf("%s %s is not a supported policy type: %s", t.APIVersion, t.Kind, supportedPoliciesHint))
	case t.APIVersion == "v1" && t.Kind == "Service":
		return r.readService(src)
	case t.APIVersion == "discovery.k8s.io/v1" && t.Kind == "EndpointSlice", t.APIVersion == "v1" && t.Kind == "Endpoints":
		r.readEndpoints(src, t.Kind)
	case group == "autoscaling" && t.Kind == "HorizontalPodAutoscaler":
		r.readAutoscaler(src)
	case isWorkload(t):
		r.readWorkload(src, t.Kind)
	default:
		return r.readOtherKind(src, t)
	}
	return true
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

func (r *reader) readNamespace(src sourceObject) {
	var o corev1.Namespace
	if !r.decoder.decodeObject(&src, "Namespace", &o, "spec", "status") {
		return
	}
	ns, err := identitykube.ConvertNamespace(&o)
	if err != nil {
		r.decoder.addFieldError(src, "", err.Error())
		return
	}
	if _, known := policy.ParseMode(ns.Mode); ns.Mode != "" && !known {
		r.notes.unknownModes = append(r.notes.unknownModes, "Namespace "+ns.Name)
	}
	r.objects.cluster.Namespaces = append(r.objects.cluster.Namespaces, ns)
}

func (r *reader) readNode(src sourceObject) {
	var o corev1.Node
	if !r.decoder.decodeObject(&src, "Node", &o, "spec", "status") {
		return
	}
	// Report invalid addresses here, because the agent would silently ignore them.
	for i, cidr := range o.Spec.PodCIDRs {
		r.decoder.validateCIDR(src, fmt.Sprintf("spec.podCIDRs[%d]", i), cidr)
	}
	if len(o.Spec.PodCIDRs) == 0 && o.Spec.PodCIDR != "" {
		r.decoder.validateCIDR(src, "spec.podCIDR", o.Spec.PodCIDR)
	}
	for i, a := range o.Status.Addresses {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			r.decoder.appendParsedIP(src, fmt.Sprintf("status.addresses[%d].address", i), a.Address, nil)
		}
	}
	// Agents reject a node's pod CIDRs if they conflict with another node's. Assume that there is no conflict, because
	// the manifests may not include all nodes.
	n := overlaykube.ToMeshNode(&o)
	addresses, unconfirmed := n.SplitVerified(n.AllIPs())
	r.objects.cluster.Nodes = append(r.objects.cluster.Nodes, policy.Node{
		Name: n.Name, Labels: n.Labels, PodCIDRs: n.RequestedPodCIDRs, Addresses: addresses, UnverifiedIPs: unconfirmed,
		MeshIPs: overlay.MeshAddresses(n.RequestedPodCIDRs), SecondaryIPs: n.SecondaryIPs,
	})
}
