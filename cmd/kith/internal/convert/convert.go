// Package convert translates Cilium and Calico policies, AdminNetworkPolicy and BaselineAdminNetworkPolicy into
// NetworkPolicy and ClusterNetworkPolicy.
//
// Input: the manifests of all policies of a cluster, and the cluster's address ranges. Output: manifests, and a Report
// for each policy.
//
// Invariant: the output never allows more than the input without saying so in a finding or a note. An allow rule that
// has no equivalent is omitted, which makes its policy narrower. A policy is not convertible if it has an unknown
// field, or if a deny rule or its pod selector has no equivalent.
//
// Out of scope: host policies, layer 7, and non-default enforcement modes of the other plugins.
package convert

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cmd/kith/internal/suggest"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy"
)

// Options hold the cluster's address ranges, and the conversions that the user has permitted.
type Options struct {
	Pods, Nodes, APIServers []netip.Prefix
	// AdminAccept permits Admin-tier Accept rules for domain names.
	AdminAccept bool
}

// Status indicates how closely the converted policy matches the original.
type Status uint8

// The statuses, from best to worst.
const (
	Exact Status = iota
	Narrower
	NotConvertible
)

func (s Status) String() string { return [...]string{"exact", "narrower", "not convertible"}[s] }

// Report is the result of converting one policy.
type Report struct {
	Policy   string // identifies the input policy by file, line, kind and name
	Status   Status
	Findings []string // warnings and errors, each starting with the file, line and field path
}

// Result is the result of converting all policies.
type Result struct {
	Reports   []Report
	Status    Status // the worst Status in Reports
	Notes     []string
	Manifests []byte // YAML for all policies that could be converted
}

// The families of input policies, by the API that defines them. A family's name is also the prefix of the names of the
// policies generated from it.
const (
	familyCilium = "cilium"
	familyCalico = "calico"
	familyAdmin  = "anp"
)

// inputPolicy is one policy to convert, with its parsed rules, its report and its output.
type inputPolicy struct {
	Report
	object                  manifest.Object
	family, namespace, name string
	order                   float64 // Calico's order, or the priority of an AdminNetworkPolicy
	// the ClusterNetworkPolicy tier in which the rules of an AdminNetworkPolicy or BaselineAdminNetworkPolicy are
	// placed
	tier     policy.Tier
	sections []ruleSection
	output   []policy.Policy
}

// ruleSection holds a policy's rules for one direction and one set of pods.
type ruleSection struct {
	// origin is the YAML field to which findings about the section refer.
	origin    field
	subject   podSelector
	direction policy.Direction
	// isolates is true if the selected pods' traffic that no rule allows is denied.
	isolates bool
	rules    []parsedRule
}

type parsedRule struct {
	policy.Rule
	origin field
}

// Convert reads manifests and converts the policies among them. It ignores other objects.
func Convert(from manifest.Source, o Options) (Result, error) {
	var sources []*inputPolicy
	ignored := map[string]bool{}
	from.Intercept = func(object manifest.Object) bool {
		if s := parseObject(object, cmp.Or(from.Namespace, "default"), o); s != nil {
			sources = append(sources, s)
			return true
		}
		if strings.HasSuffix(object.Kind, "NetworkPolicy") || object.Kind == "Kustomization" {
			return false
		}
		ignored[stripUnprintable(object.Kind)] = true
		return true
	}
	native, err := manifest.Read(from)
	if err != nil {
		return Result{}, err
	}
	if len(sources) == 0 {
		return Result{}, errors.New("the input contains no Cilium, Calico or AdminNetworkPolicy objects")
	}
	slices.SortStableFunc(sources, func(a, b *inputPolicy) int {
		return cmp.Or(cmp.Compare(a.family, b.family), cmp.Compare(a.order, b.order), cmp.Compare(a.name, b.name), cmp.Compare(a.namespace, b.namespace))
	})
	assignTiers(sources, native.Cluster)
	r := Result{Notes: append(native.Omissions, assumptionNotes(sources)...)}
	if len(ignored) > 0 {
		r.Notes = append(r.Notes, "ignored kinds: "+strings.Join(slices.Sorted(maps.Keys(ignored)), ", "))
	}
	for _, s := range sources {
		r.Manifests = append(r.Manifests, s.render()...)
		r.Reports, r.Status = append(r.Reports, s.Report), max(r.Status, s.Status)
	}
	return r, nil
}

// parseObject parses a policy of another plugin. It returns nil for an object that needs no conversion.
func parseObject(object manifest.Object, namespace string, o Options) *inputPolicy {
	s := &inputPolicy{object: object, tier: policy.Admin}
	var parse func(field)
	switch kind := strings.TrimPrefix(object.APIVersion, "crd.") + " " + object.Kind; kind {
	case "cilium.io/v2 CiliumNetworkPolicy", "cilium.io/v2 CiliumClusterwideNetworkPolicy":
		s.family, parse = familyCilium, o.parseCiliumPolicy
	case "projectcalico.org/v3 NetworkPolicy", "projectcalico.org/v3 GlobalNetworkPolicy", "projectcalico.org/v1 NetworkPolicy", "projectcalico.org/v1 GlobalNetworkPolicy":
		s.family, parse = familyCalico, parseCalicoPolicy
	case "policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy", "policy.networking.k8s.io/v1alpha1 BaselineAdminNetworkPolicy":
		s.family, parse = familyAdmin, parseAdminPolicy
	default:
		if !object.IsForeignPolicy() && !slices.Contains([]string{"NetworkSet", "GlobalNetworkSet", "HostEndpoint"}, object.Kind) {
			return nil
		}
		parse = func(root field) { root.reject("this type affects policy and has no equivalent") }
	}
	root := s.root()
	s.name = root.lookup("metadata").lookup("name").required().scalarText()
	if object.Kind == "CiliumNetworkPolicy" || object.Kind == "NetworkPolicy" {
		s.namespace = cmp.Or(root.lookup("metadata").lookup("namespace").scalarText(), namespace)
	}
	s.Policy = stripUnprintable(fmt.Sprintf("%s: %s %s", root.position(), object.Kind, policy.Name{Namespace: s.namespace, Name: s.name}))
	// decoding fails on cyclic or excessive YAML aliases, which the parsers would follow
	if err := object.Node.Decode(new(any)); err != nil {
		root.reject(err.Error())
	} else {
		parse(root)
	}
	return s
}

// render returns the converted policies as YAML, after validating them as `kith policy matrix` would.
func (p *inputPolicy) render() []byte {
	if p.Status == NotConvertible || len(p.output) == 0 {
		return nil
	}
	text, err := suggest.Manifests(p.output, fmt.Sprintf("Converted from %s (%s)", p.Policy, p.Status))
	if err == nil {
		_, err = manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(text), StdinName: "output"})
	}
	if err != nil {
		p.root().reject("the converted policy would be invalid: " + err.Error())
		return nil
	}
	return append([]byte("---\n"), text...)
}

// assumptionNotes returns notes about the assumptions and semantic differences that apply to all converted Cilium or
// Calico policies, rather than to one policy.
func assumptionNotes(sources []*inputPolicy) (out []string) {
	has := func(family string) bool {
		return slices.ContainsFunc(sources, func(s *inputPolicy) bool { return s.family == family })
	}
	if has(familyCilium) || has(familyCalico) {
		out = append(out, "the result assumes that the input contains all policies of the cluster, because policies affect each other",
			"unlike the original policies, a NetworkPolicy never denies traffic between a pod and its own node")
	}
	if has(familyCalico) {
		out = append(out, "Calico selectors are assumed to match only pods; include any NetworkSets and HostEndpoints in the input")
	}
	return out
}

// Explain writes the reports and the notes.
func (r Result) Explain(w io.Writer) {
	for _, report := range r.Reports {
		fmt.Fprintf(w, "%s: %s\n", report.Policy, report.Status)
		for _, finding := range report.Findings {
			fmt.Fprintln(w, "  "+finding)
		}
	}
	for _, note := range r.Notes {
		fmt.Fprintln(w, "note: "+note)
	}
}
