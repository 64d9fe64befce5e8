package manifest

import (
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/kinds"
)

// objectDecoder decodes YAML nodes into API objects, validates them, and collects the errors. It remembers only each
// object's name, location and hash, to detect duplicates.
type objectDecoder struct {
	defaultNamespace string // namespace for objects that specify none
	notes            *inputNotes
	validationErrors []error
	readsOldVersion  bool                   // see old_version.go
	outcomes         map[error]errorOutcome // of validationErrors
	prunedFields     []string               // of the old version
	seenObjects      map[string]seenObject  // keyed by objectKey
	hashSeed         maphash.Seed           // seed for the objects' content hashes
	fieldCache       map[reflect.Type]map[string][]int
	specSchema       *crdSchema // cached by clusterPolicySchema
}

func newObjectDecoder(defaultNamespace string, notes *inputNotes) *objectDecoder {
	return &objectDecoder{
		defaultNamespace: defaultNamespace, notes: notes, outcomes: map[error]errorOutcome{},
		seenObjects: map[string]seenObject{}, hashSeed: maphash.MakeSeed(), fieldCache: map[reflect.Type]map[string][]int{},
	}
}

func (d *objectDecoder) addFieldError(src sourceObject, field, problem string) {
	if !src.skipsValue(field) {
		d.addErrorAtLine(src, lineOf(src.node, field), field, problem)
	}
}

func (d *objectDecoder) addErrorAtLine(src sourceObject, line int, field, problem string) {
	d.validationErrors = append(d.validationErrors, &ValidationError{File: src.file, Line: src.lineOffset + max(line, 1), Object: src.name, Field: field, Problem: problem})
}

// rejectNonManifest handles a document that is not a Kubernetes object. This is an error if the file was named
// explicitly or the document looks like a policy or one of Kith's kinds. Otherwise it only causes a note, because
// repositories also contain patches and Helm values.
func (d *objectDecoder) rejectNonManifest(src sourceObject, field, problem string) {
	t := metav1.TypeMeta{APIVersion: stringField(src.node, "apiVersion"), Kind: stringField(src.node, "kind")}
	isPolicy := policyGroup.MatchString(t.APIVersion) || strings.HasSuffix(t.Kind, "NetworkPolicy") || isPolicyKind(t.Kind)
	if !src.inDirectory || isPolicy || mayBeKithKind(t) {
		if src.node.Kind == yaml.ScalarNode && containsPlaceholder(src.node) {
			defer d.setOutcome(len(d.validationErrors), objectUnknown)
		}
		d.addFieldError(src, field, problem)
		return
	}
	d.notes.nonManifests = append(d.notes.nonManifests, fmt.Sprintf("%s:%d", src.file, src.lineOffset+src.node.Line))
}

// decodeObject decodes and validates an object, and reports whether the caller should use it. Unknown fields are
// errors, except inside the top-level fields listed in lenient. For an identical duplicate of an earlier object, it
// returns false without recording an error.
func (d *objectDecoder) decodeObject(src *sourceObject, kind string, to metav1.Object, lenient ...string) bool {
	before := len(d.validationErrors)
	src.name = kindAndName(src.node, kind)
	strict := strictDecoder{
		fieldCache: d.fieldCache, lenientFields: lenient, allowsPlaceholders: src.allowsPlaceholders, showsValues: mayShowValues(kind),
		prunes: d.readsOldVersion && !src.fromAPIServer,
		fail:   func(line int, field, problem string) { d.addErrorAtLine(*src, line, field, problem) },
		onUnknownField: func(line int, field string) {
			field = kind + " " + withoutIndex(field)
			if _, whole := to.(*workloadObject); !whole && d.notes.unknownFields[field] == "" {
				d.notes.unknownFields[field] = fmt.Sprintf("%s:%d", src.file, src.lineOffset+line)
			}
		},
	}
	strict.decode(src.node, to)
	d.prune(*src, strict.prunedFields)
	duplicate := d.validateMetadata(*src, kind, to, before)
	return !duplicate && (src.fromAPIServer || d.isUsable(before))
}

// mayShowValues reports whether errors in an object of this kind may quote its values. Only policies qualify, because
// other objects can hold passwords, and errors end up in CI logs and in comments on pull requests.
func mayShowValues(kind string) bool {
	return isPolicyKind(kind) || kind == kinds.NodeFirewall || kind == kinds.EgressGateway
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
// in d.seenObjects. It reports whether the object is an identical duplicate of an earlier one. Errors from index since
// of d.validationErrors onward are not repeated.
func (d *objectDecoder) validateMetadata(src sourceObject, kind string, o metav1.Object, since int) (duplicate bool) {
	_, makesPods := o.(*workloadObject)
	generated := makesPods && o.GetName() == "" && o.GetGenerateName() != ""
	if generated {
		o.SetName(strings.TrimRight(o.GetGenerateName(), "-")) // the API server would append a random suffix
	}
	if o.GetName() == "" {
		if !d.alreadyReported("metadata.name", since) {
			d.addFieldError(src, "metadata.name", "is missing")
		}
		return false
	}
	if problems := validation.IsDNS1123Subdomain(o.GetName()); len(problems) > 0 {
		d.addFieldError(src, "metadata.name", problems[0])
	}
	d.setNamespace(kind, o)
	if problems := validation.IsDNS1123Label(o.GetNamespace()); o.GetNamespace() != "" && len(problems) > 0 {
		d.addFieldError(src, "metadata.namespace", problems[0])
	}
	d.validateLabels(src, kind, o.GetLabels())
	here := seenObject{location: fmt.Sprintf("%s:%d", src.file, src.lineOffset+src.node.Line), hash: contentHash(d.hashSeed, src.node)}
	key := objectKey(kind, o.GetNamespace(), o.GetName())
	first, isDuplicate := d.seenObjects[key]
	switch {
	case !isDuplicate || generated:
		d.seenObjects[key] = here
	case first.hash == here.hash:
		d.notes.duplicateCount++
		return true
	default:
		defer d.setOutcome(len(d.validationErrors), objectStored)
		d.addFieldError(src, "", "is already defined at "+first.location)
	}
	return false
}

// alreadyReported reports whether d.validationErrors[since:] has an error for field, for one of its parents, or for one
// of its subfields.
func (d *objectDecoder) alreadyReported(field string, since int) bool {
	return slices.ContainsFunc(d.validationErrors[since:], func(err error) bool {
		m, ok := err.(*ValidationError)
		return ok && m.Field != "" && (isSubfield(field, m.Field) || isSubfield(m.Field, field))
	})
}

func objectKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

// setNamespace sets the default namespace on a namespaced object that has none, as kubectl does. It clears the
// namespace of a cluster-scoped object.
func (d *objectDecoder) setNamespace(kind string, o metav1.Object) {
	switch k, isKithKind := kinds.Find(kind); {
	case kind == "Namespace" || kind == "Node" || kind == "ClusterNetworkPolicy" || isKithKind && !k.Namespaced:
		o.SetNamespace("")
	case o.GetNamespace() == "":
		d.notes.defaultedCount++
		o.SetNamespace(d.defaultNamespace)
	}
}

func (d *objectDecoder) validateLabels(src sourceObject, kind string, labels map[string]string) {
	_, meta := childNode(src.node, "metadata")
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		problems := append(validation.IsQualifiedName(key), validation.IsValidLabelValue(labels[key])...)
		isPlaceholder := src.allowsPlaceholders && placeholderPattern.MatchString(key+"="+labels[key])
		if len(problems) == 0 || isPlaceholder {
			continue
		}
		line := src.node.Line
		if _, all := childNode(meta, "labels"); all != nil {
			if name, _ := childNode(all, key); name != nil {
				line = name.Line
			}
		}
		label := key
		if mayShowValues(kind) {
			label = fmt.Sprintf("%s=%q", key, labels[key])
		}
		d.addErrorAtLine(src, line, "metadata.labels", label+": "+problems[0])
	}
}

func (d *objectDecoder) validateCIDR(src sourceObject, field, s string) {
	if _, err := netip.ParsePrefix(s); err != nil {
		d.addFieldError(src, field, "is not a CIDR: use the form 10.244.1.0/24")
	}
}

func (d *objectDecoder) appendParsedIP(src sourceObject, field, s string, to []netip.Addr) []netip.Addr {
	a, err := netip.ParseAddr(s)
	if err != nil {
		d.addFieldError(src, field, "is not an address")
		return to
	}
	return append(to, a.Unmap())
}
