package cli

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
)

// mutationOperator is one slip that people make in a policy. The operators are chosen without regard to what lint
// finds, so some of them give policies that no tool could tell from intended ones.
type mutationOperator struct {
	name string
	at   siteKind
	// apply edits the policy of a site. It changes nothing if the slip is impossible there.
	apply func(s *mutationSite)
}

func mutationOperators() []mutationOperator {
	return []mutationOperator{
		{"misspelled value in a subject", atSubjectLabel, misspellLabelValue},
		{"misspelled key in a subject", atSubjectLabel, misspellLabelKey},
		{"key of another convention in a subject", atSubjectLabel, useOtherLabelKey},
		{"value with a release's prefix in a subject", atSubjectLabel, prefixLabelValue},
		{"another workload's value in a subject", atSubjectLabel, useOtherWorkload},
		{"label without a value in a subject", atSubjectLabel, dropLabelValue},
		{"deleted label in a subject", atSubjectLabel, deleteLabel},

		{"misspelled value in a peer", atPodLabel, misspellLabelValue},
		{"misspelled key in a peer", atPodLabel, misspellLabelKey},
		{"key of another convention in a peer", atPodLabel, useOtherLabelKey},
		{"value with a release's prefix in a peer", atPodLabel, prefixLabelValue},
		{"another workload's value in a peer", atPodLabel, useOtherWorkload},
		{"label without a value in a peer", atPodLabel, dropLabelValue},
		{"deleted label in a peer", atPodLabel, deleteLabel},

		{"misspelled namespace in a peer", atNamespaceLabel, misspellLabelValue},
		{"wrong namespace in a peer", atNamespaceLabel, func(s *mutationSite) { s.setLabel(s.key, s.otherNamespace(s.value)) }},
		{"namespace label that nobody set", atNamespaceLabel, func(s *mutationSite) { s.setLabel("name", s.value) }},
		{"deleted namespaceSelector", atPeer, func(s *mutationSite) { delete(s.peer, "namespaceSelector") }},
		{"deleted podSelector", atPeer, func(s *mutationSite) { delete(s.peer, "podSelector") }},

		{"misspelled namespace of a policy", atPolicy, func(s *mutationSite) { s.metadata["namespace"] = s.misspell(s.namespace) }},
		{"wrong namespace of a policy", atPolicy, func(s *mutationSite) { s.metadata["namespace"] = s.otherNamespace(s.namespace) }},
		{"missing namespace of a policy", atPolicy, func(s *mutationSite) { delete(s.metadata, "namespace") }},

		{"extra dash before podSelector", atPeer, splitPeer},
		{"extra dash before ports", atRule, splitRule},
		{"missing dash between peers", atPeer, func(s *mutationSite) { joinWithNext(s.rule, s.peersKey, s.index) }},

		{"Service's port number", atPort, func(s *mutationSite) { useServicePort(s, "port") }},
		{"Service's port name", atPort, func(s *mutationSite) { useServicePort(s, "name") }},
		{"mistyped port", atPort, mistypePort},
		{"another workload's port", atPort, useOtherPort},
		{"wrong protocol", atPort, swapProtocol},
		{"deleted protocol", atPort, func(s *mutationSite) { delete(s.port, "protocol") }},

		{"lost policy type", atDirection, losePolicyType},
		{"deleted policyTypes", atPolicy, func(s *mutationSite) { delete(s.spec, "policyTypes") }},
		{"extra policy type", atPolicy, func(s *mutationSite) { s.spec["policyTypes"] = []any{"Ingress", "Egress"} }},
		{"rule in the wrong direction", atRule, reverseRule},

		{"leftover rule for everything", atDirection, func(s *mutationSite) { appendItem(s.spec, s.direction, jsonObject{}) }},
		{"leftover rule for the namespace", atDirection, func(s *mutationSite) { appendWideRule(s, "podSelector") }},
		{"leftover rule for all namespaces", atDirection, func(s *mutationSite) { appendWideRule(s, "namespaceSelector") }},
		{"leftover peer for all addresses", atRule, appendWideBlock},
		{"leftover policy for everything", atDirection, addWidePolicy},

		{"deleted policy", atPolicy, func(s *mutationSite) { s.policies = s.policies[:0] }},
		{"deleted rule", atRule, func(s *mutationSite) { deleteItem(s.spec, s.direction, s.index) }},
		{"deleted peer", atPeer, func(s *mutationSite) { deleteItem(s.rule, s.peersKey, s.index) }},
		{"deleted port", atPort, func(s *mutationSite) { deleteItem(s.rule, "ports", s.index) }},
		{"deleted except", atPeer, func(s *mutationSite) { delete(objectAt(s.peer, "ipBlock"), "except") }},
		{"wrong prefix length", atPeer, changePrefixLength},
	}
}

type siteKind int

const (
	atPolicy    siteKind = iota
	atDirection          // each direction that the policy isolates
	atRule
	atPeer
	atPort
	atSubjectLabel
	atPodLabel       // of a peer
	atNamespaceLabel // of a peer
)

// mutationSite is a place in a policy, with the objects that enclose it.
type mutationSite struct {
	kind  siteKind
	field string

	namespace, direction, peersKey             string
	metadata, spec, rule, peer, port, selector jsonObject
	index                                      int    // of the rule, peer or port in its list
	key, value                                 string // of a label; the first value of an expression
	expression                                 jsonObject

	policies []jsonObject // what replaces the original policy
	app      *mutationApp
	random   *rand.Rand
}

func policySites(p jsonObject) []mutationSite {
	top := mutationSite{kind: atPolicy, field: "spec", namespace: identifyManifest(p).Namespace, policies: []jsonObject{p},
		metadata: objectAt(p, "metadata"), spec: objectAt(p, "spec")}
	all := append(top.labelSites(atSubjectLabel, top.spec, "podSelector"), top)
	for _, direction := range []string{"ingress", "egress"} {
		if !slices.Contains(policyTypesOf(top.spec), any(policyTypeOf(direction))) {
			continue
		}
		side := top.child(atDirection, direction)
		side.direction, side.peersKey = direction, peersKeyOf(direction)
		all = append(all, side)
		for i, rule := range objectsAt(top.spec, direction) {
			s := side.child(atRule, i)
			s.rule, s.index = rule, i
			all = append(append(all, s), s.sitesInRule()...)
		}
	}
	return all
}

func (s mutationSite) child(kind siteKind, path ...any) mutationSite {
	s.kind = kind
	for _, segment := range path {
		s.field += fmt.Sprint(".", segment)
	}
	return s
}

func (s mutationSite) sitesInRule() (all []mutationSite) {
	for i, peer := range objectsAt(s.rule, s.peersKey) {
		c := s.child(atPeer, s.peersKey, i)
		c.peer, c.index = peer, i
		all = append(all, c)
		all = append(all, c.labelSites(atPodLabel, peer, "podSelector")...)
		all = append(all, c.labelSites(atNamespaceLabel, peer, "namespaceSelector")...)
	}
	for i, port := range objectsAt(s.rule, "ports") {
		c := s.child(atPort, "ports", i)
		c.port, c.index = port, i
		all = append(all, c)
	}
	return all
}

func (s mutationSite) labelSites(kind siteKind, parent jsonObject, field string) (all []mutationSite) {
	s = s.child(kind, field)
	s.selector = objectAt(parent, field)
	labels := objectAt(s.selector, "matchLabels")
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		s.key, s.value = key, labels[key].(string)
		all = append(all, s)
	}
	for i, e := range objectsAt(s.selector, "matchExpressions") {
		if values, _ := e["values"].([]any); len(values) > 0 {
			s.expression, s.index = e, i
			s.key, s.value = e["key"].(string), values[0].(string)
			all = append(all, s)
		}
	}
	return all
}

// mutant is an application's policies after one slip.
type mutant struct {
	operator, description string
	policies              []jsonObject
	namespaces            []string // of the changed policy, before and after the slip
}

// mutants applies an operator at each of its sites, and returns the distinct results in random order.
func (a *mutationApp) mutants(operator mutationOperator, random *rand.Rand) (all []mutant) {
	for i, original := range a.policies {
		seen := map[string]bool{compactJSON([]jsonObject{original}): true}
		for n, site := range policySites(original) {
			if site.kind != operator.at {
				continue
			}
			s := policySites(runtime.DeepCopyJSON(original))[n]
			s.app, s.random = a, random
			operator.apply(&s)
			result := compactJSON(s.policies)
			if seen[result] {
				continue
			}
			seen[result] = true
			m := mutant{operator: operator.name, namespaces: []string{s.namespace}, policies: slices.Concat(a.policies[:i], s.policies, a.policies[i+1:])}
			for _, p := range s.policies {
				m.namespaces = append(m.namespaces, identifyManifest(p).Namespace)
			}
			m.description = fmt.Sprintf("%s: %s at %s of %s%s", a.name, operator.name, s.field, identifyManifest(original), describeNewWords(original, result))
			all = append(all, m)
		}
	}
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// describeNewWords names the keys and values that an operator has chosen.
func describeNewWords(original jsonObject, result string) string {
	isSyntax := func(r rune) bool { return strings.ContainsRune(`{}[]:,"`, r) }
	old := strings.FieldsFunc(compactJSON(original), isSyntax)
	words := slices.DeleteFunc(strings.FieldsFunc(result, isSyntax), func(word string) bool { return slices.Contains(old, word) })
	if len(words) == 0 {
		return ""
	}
	return " (" + strings.Join(words, " ") + ")"
}

// pickOther returns a random choice that differs from current, or current if there is none.
func pickOther(random *rand.Rand, current any, choices []any) any {
	choices = slices.DeleteFunc(choices, func(choice any) bool { return choice == nil || choice == current })
	if len(choices) == 0 {
		return current
	}
	return choices[random.IntN(len(choices))]
}

func (s *mutationSite) otherNamespace(current string) string {
	var choices []any
	for _, namespace := range s.app.namespaces {
		choices = append(choices, namespace)
	}
	return pickOther(s.random, current, choices).(string)
}

// misspell drops, doubles or transposes a character after the first.
func (s *mutationSite) misspell(word string) string {
	if len(word) < 3 {
		return word + "s"
	}
	i := 1 + s.random.IntN(len(word)-2)
	typos := []any{word[:i] + word[i+1:], word[:i+1] + word[i:], word[:i] + word[i+1:i+2] + word[i:i+1] + word[i+2:]}
	return pickOther(s.random, word, typos).(string)
}

func (s *mutationSite) setLabel(key string, value any) {
	if s.expression != nil {
		s.expression["key"] = key
		s.expression["values"].([]any)[0] = value
		return
	}
	labels := objectAt(s.selector, "matchLabels")
	delete(labels, s.key)
	labels[key] = value
}

func misspellLabelValue(s *mutationSite) { s.setLabel(s.key, s.misspell(s.value)) }

func misspellLabelKey(s *mutationSite) { s.setLabel(s.misspell(s.key), s.value) }

// prefixLabelValue writes the name that a chart gives the workload, in place of the workload's label.
func prefixLabelValue(s *mutationSite) { s.setLabel(s.key, "prod-"+s.value) }

func useOtherLabelKey(s *mutationSite) {
	conventions := []string{"app", "app.kubernetes.io/name", "k8s-app", "run"}
	switch i := slices.Index(conventions, s.key); {
	case i == 0:
		s.setLabel(conventions[1], s.value)
	case i > 0:
		s.setLabel(conventions[0], s.value)
	}
}

// useOtherWorkload leaves the value that a copied policy or rule had.
func useOtherWorkload(s *mutationSite) {
	var choices []any
	for _, w := range s.app.workloads() {
		choices = append(choices, w.labels[s.key])
	}
	s.setLabel(s.key, pickOther(s.random, s.value, choices))
}

// dropLabelValue writes what a template gives for an unset variable.
func dropLabelValue(s *mutationSite) {
	if s.expression == nil {
		s.setLabel(s.key, nil)
	}
}

func deleteLabel(s *mutationSite) {
	if s.expression != nil {
		deleteItem(s.selector, "matchExpressions", s.index)
	} else {
		delete(objectAt(s.selector, "matchLabels"), s.key)
	}
}

func appendItem(parent jsonObject, key string, item any) {
	list, _ := parent[key].([]any)
	parent[key] = append(list, item)
}

// deleteItem deletes an item of a list, and the list with its last item. A rule without peers or ports matches all of
// them.
func deleteItem(parent jsonObject, key string, i int) {
	list := slices.Delete(parent[key].([]any), i, i+1)
	parent[key] = list
	if len(list) == 0 {
		delete(parent, key)
	}
}

// splitItem moves a field of a list's item into a new item, as a dash before that field does.
func splitItem(parent jsonObject, key string, i int, field string) {
	item := objectsAt(parent, key)[i]
	if value := item[field]; value != nil && len(item) > 1 {
		delete(item, field)
		parent[key] = slices.Insert(parent[key].([]any), i+1, any(jsonObject{field: value}))
	}
}

func splitPeer(s *mutationSite) { splitItem(s.rule, s.peersKey, s.index, "podSelector") }

func splitRule(s *mutationSite) { splitItem(s.spec, s.direction, s.index, "ports") }

// joinWithNext merges two items of a list, as a missing dash does. Items with a common key would not be valid YAML.
func joinWithNext(parent jsonObject, key string, i int) {
	items := objectsAt(parent, key)
	if i+1 == len(items) {
		return
	}
	for field := range items[i+1] {
		if items[i][field] != nil {
			return
		}
	}
	maps.Copy(items[i], items[i+1])
	deleteItem(parent, key, i+1)
}

// useServicePort replaces a pod's port by a field of a Service's port that leads to it.
func useServicePort(s *mutationSite, field string) {
	aliases := []any{s.port["port"]}
	for _, w := range s.app.workloads() {
		for _, port := range w.ports {
			if names := []any{port["name"], port["containerPort"]}; slices.Contains(names, s.port["port"]) {
				aliases = append(aliases, names...)
			}
		}
	}
	var choices []any
	for _, o := range s.app.others {
		for _, port := range objectsAt(objectAt(o, "spec"), "ports") {
			if slices.Contains(aliases, cmp.Or(port["targetPort"], port["port"])) {
				choices = append(choices, port[field])
			}
		}
	}
	s.port["port"] = pickOther(s.random, s.port["port"], choices)
}

func mistypePort(s *mutationSite) {
	switch port := s.port["port"].(type) {
	case string:
		s.port["port"] = s.misspell(port)
	case float64:
		s.port["port"] = port + 1
	}
}

func useOtherPort(s *mutationSite) {
	var choices []any
	for _, w := range s.app.workloads() {
		for _, port := range w.ports {
			choices = append(choices, port["containerPort"])
		}
	}
	s.port["port"] = pickOther(s.random, s.port["port"], choices)
}

func swapProtocol(s *mutationSite) {
	if s.port["protocol"] == "UDP" {
		s.port["protocol"] = "TCP"
	} else {
		s.port["protocol"] = "UDP"
	}
}

func policyTypeOf(direction string) string { return strings.ToUpper(direction[:1]) + direction[1:] }

func peersKeyOf(direction string) string {
	return map[string]string{"ingress": "from", "egress": "to"}[direction]
}

// policyTypesOf returns policyTypes, or the API server's default.
func policyTypesOf(spec jsonObject) []any {
	if types, ok := spec["policyTypes"].([]any); ok {
		return types
	}
	if spec["egress"] != nil {
		return []any{"Ingress", "Egress"}
	}
	return []any{"Ingress"}
}

func losePolicyType(s *mutationSite) {
	if types, ok := s.spec["policyTypes"].([]any); ok {
		deleteItem(s.spec, "policyTypes", slices.Index(types, any(policyTypeOf(s.direction))))
	}
}

func reverseRule(s *mutationSite) {
	opposite := map[string]string{"ingress": "egress", "egress": "ingress"}[s.direction]
	if peers := s.rule[s.peersKey]; peers != nil {
		delete(s.rule, s.peersKey)
		s.rule[peersKeyOf(opposite)] = peers
	}
	deleteItem(s.spec, s.direction, s.index)
	appendItem(s.spec, opposite, s.rule)
}

func appendWideRule(s *mutationSite, selector string) {
	appendItem(s.spec, s.direction, jsonObject{s.peersKey: []any{jsonObject{selector: jsonObject{}}}})
}

func appendWideBlock(s *mutationSite) {
	appendItem(s.rule, s.peersKey, jsonObject{"ipBlock": jsonObject{"cidr": "0.0.0.0/0"}})
}

// addWidePolicy adds a policy that was meant for debugging. Its name gives no hint.
func addWidePolicy(s *mutationSite) {
	p := runtime.DeepCopyJSON(s.policies[0])
	objectAt(p, "metadata")["name"] = "extra"
	p["spec"] = jsonObject{"podSelector": jsonObject{}, "policyTypes": []any{policyTypeOf(s.direction)}, s.direction: []any{jsonObject{}}}
	s.policies = append(s.policies, p)
}

// changePrefixLength gives a block another common length. The address stays as written.
func changePrefixLength(s *mutationSite) {
	if block := objectAt(s.peer, "ipBlock"); block != nil {
		cidr := netip.MustParsePrefix(block["cidr"].(string))
		block["cidr"] = fmt.Sprint(cidr.Addr(), "/", pickOther(s.random, cidr.Bits(), []any{0, 24, 32}))
	}
}
