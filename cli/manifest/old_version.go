package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
	policykube "github.com/kithnet/kith/policy/kube"
)

// The old version of a comparison may be invalid, so that a repair can be reviewed. It is read as the state that
// kubectl apply would have left in an empty cluster, which depends on the outcome of each error. An unknown field is no
// error there: unless the client asks for strict validation, the API server stores the object without the field.

// errorOutcome is what becomes of an object that has a validation error.
type errorOutcome int

const (
	objectRejected errorOutcome = iota // kubectl or the API server rejects the object, so it is absent
	objectStored                       // only Kith objects, so the agents enforce the object as far as they can
	objectUnknown                      // the applied object differs from the manifest
)

// setOutcome sets the outcome of the errors from index since of d.validationErrors onward.
func (d *objectDecoder) setOutcome(since int, outcome errorOutcome) {
	for _, err := range d.validationErrors[since:] {
		d.outcomes[err] = outcome
	}
}

// isUsable reports whether an object belongs in the model despite its errors, which start at index since.
func (d *objectDecoder) isUsable(since int) bool {
	return !slices.ContainsFunc(d.validationErrors[since:], func(err error) bool {
		return !d.readsOldVersion || d.outcomes[err] != objectStored
	})
}

// readOldObject is like readByKind, but leaves out an object that the API server would reject.
func (r *reader) readOldObject(src sourceObject, t metav1.TypeMeta) (evaluated bool) {
	d, since, without := r.decoder, len(r.decoder.validationErrors), *r.objects
	isEncrypted := valueAtKeys(src.node, "sops") != nil                                     // readByKind prunes the field
	if spec := valueAtKeys(src.node, "spec"); t.Kind == kinds.NodeFirewall && spec != nil { // the decoder has no type for its spec
		d.prune(src, firewallSchema().unknownFields("spec", spec))
	}
	evaluated = r.readByKind(src, t)
	for _, err := range d.validationErrors[since:] {
		if m, ok := err.(*ValidationError); ok && (isEncrypted || isCausedByPlaceholder(m, src.node, t.Kind)) {
			d.outcomes[err] = objectUnknown
		}
	}
	if !src.fromAPIServer && !d.isUsable(since) {
		*r.objects = without // readByKind only appends to the lists
	}
	return evaluated
}

// unknownField is a key of a mapping that the object's type does not have.
type unknownField struct {
	mapping, key *yaml.Node
	path         string
}

// prune removes unknown fields from an object, so that validation sees what the API server validates.
func (d *objectDecoder) prune(src sourceObject, fields []unknownField) {
	for _, f := range fields {
		if i := slices.IndexFunc(f.mapping.Content, func(n *yaml.Node) bool { return resolveAlias(n) == f.key }); i >= 0 && i%2 == 0 {
			f.mapping.Content = slices.Delete(f.mapping.Content, i, i+2)
			d.prunedFields = append(d.prunedFields, fmt.Sprintf("%s:%d: %s: %s", src.file, src.lineOffset+f.key.Line, kindAndName(src.node, stringField(src.node, "kind")), f.path))
		}
	}
}

// firewallSchema returns the schema of a NodeFirewall's spec. Without one, no field is pruned, and the object is
// rejected.
func firewallSchema() *crdSchema {
	_, definition, _ := strings.Cut(deploy.Manifest(), "\n  name: nodefirewalls."+kinds.Group+"\n") // only its first document is parsed
	schema, _ := parseSpecSchema("metadata:\n"+definition, path.Base(kinds.APIVersion))
	return cmp.Or(schema, &crdSchema{})
}

// unknownFields returns the fields in node that the schema does not have, except those that a placeholder names.
func (s *crdSchema) unknownFields(field string, node *yaml.Node) (all []unknownField) {
	node = resolveAlias(node)
	for i, child := range node.Content {
		switch key := resolveAlias(child); {
		case node.Kind == yaml.SequenceNode && s.Items != nil:
			all = append(all, s.Items.unknownFields(fmt.Sprintf("%s[%d]", field, i), child)...)
		case node.Kind != yaml.MappingNode || i%2 == 1 || s.Properties == nil:
		case s.Properties[key.Value] != nil:
			all = append(all, s.Properties[key.Value].unknownFields(field+"."+key.Value, node.Content[i+1])...)
		case key.Kind == yaml.ScalarNode && !containsPlaceholder(key):
			all = append(all, unknownField{node, key, field + "." + key.Value})
		}
	}
	return all
}

// isCausedByPlaceholder reports whether the invalid field of an object has a placeholder.
func isCausedByPlaceholder(m *ValidationError, object *yaml.Node, kind string) bool {
	_, value := closestField(object, m.Field)
	if m.Field == "" && valueAtKeys(object, "spec") != nil { // an EgressGateway's errors name no field
		value = valueAtKeys(object, "spec")
	}
	// Text that only contains a placeholder, such as "echo $HOME", never becomes a list or a mapping.
	if strings.HasSuffix(m.Problem, "want a list") || strings.HasSuffix(m.Problem, "want a mapping") {
		if src := placeholderPattern.FindStringIndex(value.Value); src != nil && src[0] > 0 {
			return false
		}
	}
	// A larger part of a workload often has $(NAME) in a command, which is meant for the kubelet.
	isSpecific := resolveAlias(value).Kind == yaml.ScalarNode || m.Field == "metadata.labels" || mayShowValues(kind)
	return isSpecific && (containsPlaceholder(value) || isTemplate(value))
}

// bracedVariable matches ${NAME}, which is a syntax error inside [] or {} unless it is quoted.
var bracedVariable = regexp.MustCompile(`\$\{[^{}\n]*\}`)

// isValidOnceSubstituted reports whether placeholders are the only cause of a chunk's syntax error.
func (c chunk) isValidOnceSubstituted() bool {
	return bytes.Contains(c.text, []byte("${")) && chunk{text: bracedVariable.ReplaceAll(c.text, []byte("x"))}.parse().err == nil
}

// describeOldErrors returns the errors of the old version as omissions. It fails if the version's objects are unknown,
// or if an error is not in a manifest, because then the command is at fault and not the files.
func (d *objectDecoder) describeOldErrors() (omissions noteList, err error) {
	texts := map[errorOutcome][]string{}
	for _, err := range d.validationErrors {
		if m, isValidationError := err.(*ValidationError); !isValidationError || renderCommand.MatchString(m.Problem) {
			return nil, errors.Join(d.validationErrors...)
		}
		texts[d.outcomes[err]] = append(texts[d.outcomes[err]], err.Error())
	}
	if len(texts[objectUnknown]) > 0 {
		advice := errors.New("the effect of the change is unknown: substitute the old version's placeholders or decrypt it, and compare the result")
		return nil, errors.Join(append(d.validationErrors, advice)...)
	}
	const what = "the invalid parts of the old version"
	omissions.addList(what+", whose objects count as absent because the API server rejects them (the cluster may have earlier versions)", texts[objectRejected])
	omissions.addList(what+", so the cluster's state before the change may differ", texts[objectStored])
	omissions.addList("unknown fields of the old version, which the API server drops unless a strict client makes it reject the object", d.prunedFields)
	return omissions, nil
}

// keepLastDefinitions removes all but the last definition of each object, as kubectl apply does. Only an invalid
// version has several.
func (o *objectSet) keepLastDefinitions() {
	o.cluster.Policies = lastOfEach(o.cluster.Policies, policy.Policy.Key)
	o.cluster.Namespaces = lastOfEach(o.cluster.Namespaces, func(ns identity.Namespace) string { return ns.Name })
	o.cluster.Nodes = lastOfEach(o.cluster.Nodes, func(n policy.Node) string { return n.Name })
	o.firewalls = lastOfEach(o.firewalls, func(f NodeFirewall) string { return f.Name })
	o.gateways = lastOfEach(o.gateways, func(g egress.EgressGateway) string { return g.Name })
	o.pods = lastOfEach(o.pods, parsedPod.Key)
	generated := 0
	o.workloads = lastOfEach(o.workloads, func(w workload) string {
		if w.hasGeneratedName {
			generated++
			return fmt.Sprint(generated)
		}
		return w.key()
	})
}

func lastOfEach[T any, K comparable](all []T, key func(T) K) (out []T) {
	seen := map[K]bool{}
	for _, item := range slices.Backward(all) {
		if k := key(item); !seen[k] {
			out, seen[k] = append(out, item), true
		}
	}
	slices.Reverse(out)
	return out
}

// keepLastKeys removes all but the last value of each duplicate key in node, as kubectl does.
func keepLastKeys(node *yaml.Node) {
	if node.Kind == yaml.MappingNode {
		entries := slices.Collect(slices.Chunk(node.Content, 2))
		node.Content = slices.Concat(lastOfEach(entries, func(entry []*yaml.Node) string { return normalizeKey(resolveAlias(entry[0])) })...)
	}
	for _, child := range node.Content {
		keepLastKeys(child)
	}
}

// dropNullFields removes the fields without a value from node, as the API server does in a custom resource.
func dropNullFields(node *yaml.Node) {
	if node.Kind == yaml.MappingNode {
		entries := slices.Collect(slices.Chunk(node.Content, 2))
		node.Content = slices.Concat(slices.DeleteFunc(entries, func(entry []*yaml.Node) bool { return resolveAlias(entry[1]).Tag == "!!null" })...)
	}
	for _, child := range node.Content {
		dropNullFields(child)
	}
}

// isStorableNetworkPolicy reports whether the problems of a NetworkPolicy concern only Kith's extensions and limits.
func isStorableNetworkPolicy(o *networkingv1.NetworkPolicy) bool {
	plain := networkingv1.NetworkPolicy{Spec: *o.Spec.DeepCopy()}
	s := &plain.Spec
	s.Ingress, s.Egress = s.Ingress[:min(len(s.Ingress), policy.MaxRules)], s.Egress[:min(len(s.Egress), policy.MaxRules)]
	var peers []networkingv1.NetworkPolicyPeer
	for _, rule := range s.Ingress {
		peers = append(peers, rule.From...)
	}
	for _, rule := range s.Egress {
		peers = append(peers, rule.To...)
	}
	renameReservedKeys(&s.PodSelector)
	for _, peer := range peers {
		renameReservedKeys(peer.PodSelector)
		renameReservedKeys(peer.NamespaceSelector)
	}
	_, problems := policykube.Translate(&plain)
	return len(problems) == 0
}

// renameReservedKeys turns Kith's reserved keys into the ordinary labels that they are to the API server. s may be nil.
func renameReservedKeys(s *metav1.LabelSelector) {
	if s == nil {
		return
	}
	for key, value := range s.MatchLabels {
		if reservedkeys.IsReserved(key) {
			delete(s.MatchLabels, key)
			s.MatchLabels[key+"-label"] = value
		}
	}
	for i, e := range s.MatchExpressions {
		if reservedkeys.IsReserved(e.Key) {
			s.MatchExpressions[i].Key += "-label"
		}
	}
}

// isStorableClusterPolicy reports whether a ClusterNetworkPolicy's spec passes its CRD, which does not check
// selectors. problems are those of its translation.
func (d *objectDecoder) isStorableClusterPolicy(spec *yaml.Node, problems []policykube.Problem) bool {
	storable := !slices.ContainsFunc(problems, func(p policykube.Problem) bool { // what crdSchema omits: formats and CEL
		return strings.Contains(p.Field, ".networks[") || strings.HasSuffix(p.Field, ".range") || strings.HasSuffix(p.Field, ".destinationNamedPort")
	})
	d.clusterPolicySchema().validate("spec", spec, func(string, string) { storable = false })
	return storable
}

// isStorableFirewallField reports whether the CRD accepts a field of a NodeFirewall that the agents find invalid. It
// checks neither annotations nor the host bits of a CIDR.
func isStorableFirewallField(object *yaml.Node, field string) bool {
	_, value := closestField(object, field)
	isCIDRItem := strings.Contains(field, ".from[") || strings.Contains(field, ".to[")
	return strings.HasPrefix(field, "metadata.annotations.") || isCIDRItem && allParse(netip.ParsePrefix, resolveAlias(value).Value)
}

// isStorableGateway reports whether an EgressGateway passes its CRD, which checks each field on its own.
func isStorableGateway(s egress.Spec) bool {
	// With valid values in the other fields, only the subject, the nodes and the priority can be refused.
	rest := egress.Spec{Subject: s.Subject, Nodes: s.Nodes, Priority: s.Priority, Destinations: []string{"0.0.0.0/0"}, Addresses: []string{"192.0.2.1"}}
	hasLists := len(s.Destinations) > 0 && len(s.Addresses) > 0
	fitsLimits := max(len(s.Destinations), len(s.Except)) <= egress.MaxCIDRs && len(s.Addresses) <= egress.MaxAddresses && len(s.ProbeTargets) <= egress.MaxProbeTargets
	hasValidSyntax := allParse(netip.ParsePrefix, slices.Concat(s.Destinations, s.Except)...) &&
		allParse(netip.ParseAddr, s.Addresses...) && allParse(netip.ParseAddrPort, s.ProbeTargets...)
	return hasLists && fitsLimits && hasValidSyntax && egress.Parse(rest).Accepted()
}

func allParse[T any](parse func(string) (T, error), texts ...string) bool {
	return !slices.ContainsFunc(texts, func(text string) bool {
		_, err := parse(text)
		return err != nil
	})
}
