package manifest

import (
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
)

// Object is a parsed object of any type.
type Object struct {
	metav1.TypeMeta
	File       string
	LineOffset int // added to the line numbers of Node to get lines of File
	Node       *yaml.Node
}

// IsForeignPolicy reports whether the object is a policy of another network plugin.
func (o Object) IsForeignPolicy() bool { return isForeignPolicy(o.GroupVersionKind().Group, o.Kind) }

// isForeignPolicy reports whether a type is a policy of another network plugin. The kinds NetworkPolicy and
// ClusterNetworkPolicy count only in the API groups of known plugins, because in any other group they probably have a
// mistyped apiVersion.
func isForeignPolicy(group, kind string) bool {
	if isPolicyKind(kind) {
		return slices.Contains([]string{"projectcalico.org", "crd.projectcalico.org", "crd.antrea.io", "networking.k8s.aws"}, group)
	}
	return !strings.HasSuffix(group, "networking.k8s.io") && (strings.HasSuffix(kind, "NetworkPolicy") || kind == "EgressFirewall")
}

// policyGroup matches the API groups that contain policies.
var policyGroup = regexp.MustCompile(`networking\.k8s\.io|cilium\.io|projectcalico\.org`)

// describe returns the object's kind and name, with its file and line.
func (l sourceObject) describe(kind string) string {
	return fmt.Sprintf("%s (%s:%d)", kindAndName(l.node, kind), l.file, l.lineOffset+l.node.Line)
}

// readOtherKind handles an object of an unknown kind. If it has a pod template at spec.template, like a Deployment, it
// is read as a workload. If it seems to create pods in another way, or embeds a policy, it is listed in a note.
// Otherwise it is ignored.
func (r *reader) readOtherKind(src sourceObject, t metav1.TypeMeta) (evaluated bool) {
	hasTemplate := valueAtKeys(src.node, "spec", "template", "spec", "containers") != nil
	if hasTemplate && validKind.MatchString(t.Kind) {
		since := len(r.decoder.validationErrors)
		r.readWorkload(src, t.Kind)
		if len(r.decoder.validationErrors) == since {
			return true
		}
		// The object cannot be decoded like a Deployment, so it gets a note instead of the errors.
		r.decoder.validationErrors = r.decoder.validationErrors[:since]
	}
	switch {
	case hasTemplate || valueAtKeys(src.node, "spec", "workloadRef") != nil || hasContainers(src.node):
		r.notes.unreadWorkloads = append(r.notes.unreadWorkloads, src.describe(t.Kind))
	case embedsPolicy(src.node):
		r.notes.embeddedPolicies = append(r.notes.embeddedPolicies, src.describe(t.Kind))
	case cannotAffectConnections(t) || isDataObject(t):
		r.notes.ignoredKinds[t.Kind]++
	default:
		r.notes.unknownKinds[t.Kind]++
	}
	return false
}

// validKind matches the kinds that a CRD may declare. A workload's kind can become part of a pod's name.
var validKind = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*$`)

// embeddedKind matches the field that declares a policy or one of Kith's kinds, in YAML or in JSON, which may be
// escaped.
var embeddedKind = regexp.MustCompile(`(?m)(^|[{,])[\s\\"'-]*kind[ \\"']*:[\s\\"']*(\w*NetworkPolicy|` + strings.Join(kinds.Names(), "|") + `)\b`)

// embedsPolicy reports whether a value below node is the manifest of a policy, as an object, as text or in base64. The
// values of a HelmRelease are an example.
func embedsPolicy(node *yaml.Node) bool {
	ownCopy := valueAtKeys(node, corev1.LastAppliedConfigAnnotation)
	return slices.ContainsFunc(node.Content, func(child *yaml.Node) bool {
		text := child.Value
		if decoded, err := base64.StdEncoding.DecodeString(text); err == nil {
			text = string(decoded)
		}
		// A mapping with a uid is an owner reference.
		if child.Kind == yaml.MappingNode && stringField(child, "apiVersion") != "" && stringField(child, "uid") == "" {
			text = "kind: " + stringField(child, "kind")
		}
		isPolicy := child != ownCopy && strings.Contains(text, "kind") && embeddedKind.MatchString(text)
		return isPolicy || embedsPolicy(child)
	})
}

func hasContainers(node *yaml.Node) bool {
	return valueAtKeys(node, "containers", "[0]", "name") != nil || slices.ContainsFunc(node.Content, hasContainers)
}

// Patterns that guess whether unparsable text contains a policy, or an object with pods. podText counts only together
// with objectText, because Helm values files also have keys such as kind and podSelector, but no apiVersion.
var (
	policyText = regexp.MustCompile(`kind\W+\w*(?i:NetworkPolic|` + strings.Join(kinds.Names(), "|") + `)|(networking|kustomize\.config)\.k8s\.io/v|` + regexp.QuoteMeta(kinds.APIVersion))
	objectText = regexp.MustCompile(`apiVersion`)
	podText    = regexp.MustCompile(`kind\W+(Pod|Namespace|Node|Deployment|\w+Set|(Cron)?Job|ReplicationController|\w*List)\b|\b(apps|batch)/v1|containers|podSelector`)
)

// mayAffectPolicy reports whether a file may contain a policy, one of Kith's kinds, a workload, a Namespace or a Node.
func mayAffectPolicy(data []byte) bool {
	mayHavePods := objectText.Match(data) && podText.Match(data)
	return mayHavePods || policyText.Match(data)
}
