package manifest

import (
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// condition is a requirement of a label selector that has not been validated.
type condition = metav1.LabelSelectorRequirement

func equals(key, value string) condition {
	return condition{Key: key, Operator: metav1.LabelSelectorOpIn, Values: []string{value}}
}

// conditionsAt returns the conditions of the label selectors at the given paths.
func conditionsAt(root *yaml.Node, paths ...string) (all []condition) {
	for _, selector := range nodesAt(root, paths...) {
		for key, value := range entriesAt(selector, "matchLabels") {
			if value.Kind == yaml.ScalarNode && value.Tag != "!!null" {
				all = append(all, equals(key, value.Value))
			}
		}
		for _, expression := range nodesAt(selector, "matchExpressions") {
			c := condition{Key: textAt(expression, "key"), Operator: metav1.LabelSelectorOperator(textAt(expression, "operator"))}
			for _, value := range nodesAt(expression, "values") {
				c.Values = append(c.Values, value.Value)
			}
			all = append(all, c)
		}
	}
	return all
}

// selectorOf returns a selector with the valid conditions, and reports whether all are valid.
func selectorOf(conditions []condition) (selector labels.Selector, complete bool) {
	var valid []labels.Requirement
	for _, c := range conditions {
		if one, err := metav1.LabelSelectorAsSelector(&metav1.LabelSelector{MatchExpressions: []condition{c}}); err == nil {
			requirements, _ := one.Requirements()
			valid = append(valid, requirements...)
		}
	}
	return labels.NewSelector().Add(valid...), len(valid) == len(conditions)
}

// subject holds conditions that all pods of a policy meet. It omits the conditions that lint cannot evaluate.
type subject struct{ namespaces, pods []condition }

// foreignPolicies returns the directions in which a policy that Kith does not evaluate has rules, or isolates pods.
func (o lintObject) foreignPolicies() (all []lint.ForeignPolicy) {
	for _, spec := range nodesAt(o.at.node, "spec", "specs") {
		for _, s := range o.subjects(spec) {
			f := lint.ForeignPolicy{Object: o.Object, Namespace: o.Namespace}
			if f.Pods, _ = selectorOf(s.pods); o.Namespace == "" {
				f.Namespaces, _ = selectorOf(s.namespaces)
			}
			for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
				rules := nodesAt(spec, d.String())
				isolates := hasAny(nodesAt(spec, "types", "policyTypes"), d.String()) || len(nodesAt(spec, d.String()+"Deny")) > 0
				if len(rules) > 0 || isolates {
					f.Direction, f.OnlyHosts, f.OnlyDenies = d, !slices.ContainsFunc(rules, mayAllowPods), len(rules) == 0
					all = append(all, f)
				}
			}
		}
	}
	return all
}

// subjects returns the alternative sets of pods to which a policy's spec applies.
func (o lintObject) subjects(spec *yaml.Node) (all []subject) {
	switch {
	case valueAtKeys(spec, "nodeSelector") != nil:
		return nil
	case valueAtKeys(spec, "endpointSelector") != nil:
		return ciliumSubjects(conditionsAt(spec, "endpointSelector"))
	case strings.Contains(textAt(o.at.node, "apiVersion"), "projectcalico.org/"):
		return []subject{calicoSubject(textAt(spec, "namespaceSelector"), textAt(spec, "selector"))}
	}
	for _, entry := range nodesAt(spec, "appliedTo") { // Antrea
		all = append(all, subject{conditionsAt(entry, "namespaceSelector"), conditionsAt(entry, "podSelector")})
	}
	if all != nil {
		return all
	}
	return []subject{{conditionsAt(spec, "subject.namespaces", "subject.pods.namespaceSelector"), conditionsAt(spec, "podSelector", "subject.pods.podSelector")}}
}

// ciliumSubjects translates an endpointSelector. It returns nil if that requires a reserved identity, which no running
// pod has.
func ciliumSubjects(conditions []condition) []subject {
	var s subject
	for _, c := range conditions {
		c.Key = strings.TrimPrefix(strings.TrimPrefix(c.Key, "k8s:"), "any:")
		isRequired := c.Operator == metav1.LabelSelectorOpIn || c.Operator == metav1.LabelSelectorOpExists
		switch namespaceKey, isNamespaceLabel := strings.CutPrefix(c.Key, "io.cilium.k8s.namespace.labels."); {
		case strings.HasPrefix(c.Key, "reserved:") && isRequired:
			return nil
		case isNamespaceLabel:
			c.Key = namespaceKey
			s.namespaces = append(s.namespaces, c)
		case c.Key == "io.kubernetes.pod.namespace":
			c.Key = identity.NameLabel
			s.namespaces = append(s.namespaces, c)
		case !strings.HasPrefix(c.Key, "io.cilium."): // Cilium adds such labels itself
			s.pods = append(s.pods, c)
		}
	}
	return []subject{s}
}

var (
	calicoEquality = regexp.MustCompile(`^\s*([\w./-]+)\s*==\s*['"]([^'"]*)['"]\s*$`)
	// calicoAlternative matches the selectors that a pod can match without meeting each of their terms.
	calicoAlternative = regexp.MustCompile(`\|\||![\s!]*\(`)
	// calicoOwnLabel matches the keys of the labels that Calico adds itself.
	calicoOwnLabel = regexp.MustCompile(`^(projectcalico\.org/|pcns\.|pcsa\.)`)
)

// calicoSubject translates the equalities in Calico's selectors.
func calicoSubject(namespaces, pods string) (s subject) {
	read := func(selector, namespaceNameKey string, into *[]condition) {
		if calicoAlternative.MatchString(selector) {
			return
		}
		for term := range strings.SplitSeq(selector, "&&") {
			switch match := calicoEquality.FindStringSubmatch(term); {
			case match == nil:
			case match[1] == namespaceNameKey:
				s.namespaces = append(s.namespaces, equals(identity.NameLabel, match[2]))
			case !calicoOwnLabel.MatchString(match[1]):
				*into = append(*into, equals(match[1], match[2]))
			}
		}
	}
	read(namespaces, "projectcalico.org/name", &s.namespaces)
	read(pods, "projectcalico.org/namespace", &s.pods)
	return s
}

// mayAllowPods reports whether another plugin's rule is anything but Cilium's egress to the API server, nodes or the
// outside.
func mayAllowPods(rule *yaml.Node) bool {
	names := nodesAt(rule, "toEntities", "toServices.k8sService.serviceName", "toServices.k8sServiceSelector", "toEndpoints")
	return len(names) == 0 || !hasOnly(names, "kube-apiserver", "kubernetes", "host", "remote-node", "world")
}
