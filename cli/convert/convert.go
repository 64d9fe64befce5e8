// Package convert translates Cilium and Calico policies, AdminNetworkPolicy and BaselineAdminNetworkPolicy into
// NetworkPolicy and ClusterNetworkPolicy.
//
// Input: the manifests of all policies of a cluster, the objects that they refer to, and the cluster's address ranges.
// Output: manifests, and a Report for each policy.
//
// Conversion has four steps: readInput collects the objects, a parser turns each policy into ruleSections, the
// tierAssigner distributes their rules over the tiers, and render validates the result.
//
// Invariants:
//   - A policy that allows more than the original is reported as Wider, and is generated only if Options.AllowWider
//     lists the cause. Differences that apply to all policies, such as ingress from a pod's own node, are notes.
//   - An allow rule that has no equivalent is omitted, which makes its policy narrower.
//   - A policy is not convertible if it has an unknown field, or if a deny rule or its pod selector has no equivalent.
//
// Out of scope: host policies, and non-default enforcement modes of the other plugins.
package convert

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/policy"
)

// The families of input policies, by the API that defines them. A family's name is also the prefix of the names of the
// policies generated from it.
const (
	familyCilium = "cilium"
	familyCalico = "calico"
	familyAdmin  = "anp"
)

// Findings that apply to several families.
const (
	hostPolicyProblem   = "host policies are not converted, so write a NodeFirewall instead"
	selectsNoPodWarning = "selects no pod, so its rules are omitted"
)

// inputObject is a policy to convert, with its parsed rules, its report and its output. It is also used for objects
// that policies refer to, which have no rules.
type inputObject struct {
	Report
	object                  manifest.Object
	family, namespace, name string
	// namespaceAssumed is true if neither the object nor the user specified its namespace. Tools such as kustomize may
	// set another one after the conversion.
	namespaceAssumed bool
	allowWider       []Widening
	order            float64 // Calico's order, or the priority of an AdminNetworkPolicy
	// the ClusterNetworkPolicy tier in which the rules of an AdminNetworkPolicy or BaselineAdminNetworkPolicy are
	// placed
	tier     policy.Tier
	sections []ruleSection
	output   []policy.Policy
}

// ruleSection holds consecutive rules of a policy for one direction and one set of pods.
type ruleSection struct {
	// origin is the YAML field to which findings about the section refer.
	origin    field
	subject   podSelector
	direction policy.Direction
	// isolates is true if the selected pods' traffic that no rule allows is denied.
	isolates bool
	// alternative numbers the operands of || in a Calico policy's selector. Each has its own copy of all rules.
	alternative int
	rules       []parsedRule
}

type parsedRule struct {
	policy.Rule
	origin field
	// isForAPIServer is true if the API server is the rule's only peer. A ClusterNetworkPolicy cannot name that peer.
	isForAPIServer bool
	// precedesDeny is true for a Calico Allow that is evaluated before a Deny for the same traffic.
	precedesDeny bool
}

// parser holds what is needed to parse a policy, besides the policy itself.
type parser struct {
	Options
	addressSets []*addressSet
	services    []service
	notes       []string
}

func (p *parser) addNote(note string) {
	if !slices.Contains(p.notes, note) {
		p.notes = append(p.notes, note)
	}
}

// Convert reads manifests and converts the policies among them.
func Convert(from manifest.Source, o Options) (Result, error) {
	if err := o.validate(); err != nil {
		return Result{}, err
	}
	in, err := readInput(from, o.AllowWider)
	if err != nil {
		return Result{}, err
	}
	if len(in.policies) == 0 {
		return Result{}, errors.New("the input contains no Cilium, Calico or AdminNetworkPolicy objects")
	}
	notes := in.convertPolicies(o)
	r := Result{Notes: slices.Concat(in.notes(), assumptionNotes(in.policies), notes), Manifests: render(in.policies)}
	for _, s := range in.policies {
		r.Reports = append(r.Reports, s.Report)
		r.Status |= s.Status
	}
	return r, nil
}

// convertPolicies sorts the policies and sets their output. It returns notes about the conversion.
func (in *input) convertPolicies(o Options) []string {
	p := parser{Options: o, addressSets: in.addressSets, services: in.services}
	for _, s := range in.policies {
		p.parsePolicy(s)
	}
	slices.SortStableFunc(in.policies, func(a, b *inputObject) int {
		return cmp.Or(cmp.Compare(a.family, b.family), cmp.Compare(a.order, b.order), cmp.Compare(a.sortKey(), b.sortKey()))
	})
	assignTiers(in, o)
	if includesPolicyFamily(in.policies, familyCilium) {
		in.policies = append(in.policies, o.widenedNativePolicies(in.nativeObjects)...)
	}
	return p.notes
}

func (p *parser) parsePolicy(s *inputObject) {
	switch root := s.root(); {
	case s.Status == NotConvertible:
	case s.family == familyCilium:
		p.parseCiliumPolicy(root)
	case s.family == familyCalico && strings.HasPrefix(s.object.Kind, "Staged"):
		root.lookup("kind").warn("a staged policy decides no traffic, and is omitted")
	case s.family == familyCalico:
		p.parseCalicoPolicy(root)
	case s.family == familyAdmin:
		parseAdminPolicy(root)
	default:
		root.reject("this type may affect policy, and is misspelled or has no equivalent")
	}
}

// render returns the converted policies as YAML, after validating them as `kith policy matrix` would. It rejects each
// policy whose output is invalid. Validation has a high fixed cost, so it bisects only after a failure.
func render(sources []*inputObject) []byte {
	var out []byte
	var problems []error
	var renderer suggestcmd.Renderer
	for _, s := range sources {
		if s.Status != NotConvertible && len(s.output) > 0 {
			text, err := renderer.Manifests(s.output, fmt.Sprintf("Converted from %s (%s)", s.Policy, s.Status))
			out, problems = append(append(out, "---\n"...), text...), append(problems, err)
		}
	}
	_, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(out)})
	switch err = errors.Join(append(problems, err)...); {
	case err == nil:
		return out
	case len(sources) > 1:
		return append(render(sources[:len(sources)/2]), render(sources[len(sources)/2:])...)
	}
	reason := err.Error()
	if mistake, ok := errors.AsType[*manifest.ValidationError](err); ok {
		// Omit the line number, which refers to text that is never printed.
		reason = mistake.Field + ": " + mistake.Problem
	}
	sources[0].root().reject("the converted policy would be invalid: " + reason)
	return nil
}

// assumptionNotes returns notes about the assumptions and semantic differences that apply to all converted Cilium or
// Calico policies, rather than to one policy.
func assumptionNotes(sources []*inputObject) (out []string) {
	if includesPolicyFamily(sources, familyCilium) || includesPolicyFamily(sources, familyCalico) {
		out = append(out, "the result assumes that the input contains all policies of the cluster, because policies affect each other",
			"unlike the original policies, a NetworkPolicy never denies traffic from a node to its own pods")
	}
	if includesPolicyFamily(sources, familyCalico) {
		out = append(out, "Calico selectors are assumed to match only pods, and the NetworkSets and HostEndpoints in the input")
	}
	return out
}

func includesPolicyFamily(policies []*inputObject, family string) bool {
	return slices.ContainsFunc(policies, func(s *inputObject) bool { return s.family == family })
}

// hasFamilyOf reports whether one of ranges has the same IP family as cidr.
func hasFamilyOf(ranges []netip.Prefix, cidr netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is4() == cidr.Addr().Is4() })
}
