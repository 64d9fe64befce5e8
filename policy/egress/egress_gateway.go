package egress

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go4.org/netipx"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Spec is the spec of an EgressGateway, as the CRD defines it.
type Spec struct {
	Subject      Subject  `json:"subject"`
	Destinations []string `json:"destinations"`
	Except       []string `json:"except"`
	Nodes        []string `json:"nodes"`
	Addresses    []string `json:"addresses"`
	Priority     *int32   `json:"priority"`
	ProbeTargets []string `json:"probeTargets"`
}

// Subject selects pods. Exactly one field must be set.
type Subject struct {
	Namespaces *metav1.LabelSelector `json:"namespaces"`
	Pods       *PodSubject           `json:"pods"`
}

// PodSubject selects pods by their labels and those of their namespace.
type PodSubject struct {
	NamespaceSelector metav1.LabelSelector `json:"namespaceSelector"`
	PodSelector       metav1.LabelSelector `json:"podSelector"`
}

// Limits on an object. The CRD has the same ones.
const (
	MaxCIDRs        = 1024
	MaxNodes        = 8
	MaxAddresses    = 16
	MaxPriority     = 1000
	MaxProbeTargets = 4
)

// EgressGateway is the parsed form of the API object.
type EgressGateway struct {
	Name, UID  string
	Generation int64
	Created    time.Time

	Subject PodSubject
	// SpecDestinations is spec.destinations. Destinations is SpecDestinations without spec.except, sorted and disjoint.
	SpecDestinations, Destinations []netip.Prefix
	Nodes                          []string
	Addresses                      []netip.Addr
	Priority                       *int32 // nil if it is not set
	ProbeTargets                   []netip.AddrPort

	// Reason and Message explain why the object is rejected. They are empty if it is accepted.
	Reason, Message string
	// Group is the name of the first object that must use the same gateway as this one. Resolve sets it.
	Group string
	// Conflicts is the part of Destinations that earlier objects route to other nodes, sorted and disjoint. This
	// object drops its pods' traffic to it. Resolve sets it, and explains it in ConflictMessage.
	Conflicts       []netip.Prefix
	ConflictMessage string
}

// The reasons for which an object is rejected.
const (
	ReasonInvalid  = "Invalid"
	ReasonConflict = "Conflict"
	ReasonTooMany  = "TooManyObjects"
)

// Accepted reports whether the object is valid, and has a destination without a conflict.
func (o EgressGateway) Accepted() bool { return o.Reason == "" }

// Routed returns the destinations that an accepted object sends to its gateway, sorted and disjoint.
func (o EgressGateway) Routed() []netip.Prefix {
	if len(o.Conflicts) == 0 {
		return o.Destinations
	}
	return subtract(o.Destinations, o.Conflicts)
}

// ConflictingPart returns a rejected object whose destinations are o.Conflicts.
func (o EgressGateway) ConflictingPart() EgressGateway {
	o.Destinations, o.Conflicts = o.Conflicts, nil
	o.Reason, o.Message = ReasonConflict, o.ConflictMessage
	return o
}

// Labels are the labels of a pod or a namespace.
type Labels interface {
	Lookup(key string) (value string, exists bool)
}

// Selects reports whether the object's subject matches a pod.
func (o EgressGateway) Selects(namespaceLabels, podLabels Labels) bool {
	return matches(o.Subject.PodSelector, podLabels) && o.SelectsNamespace(namespaceLabels)
}

// SelectsNamespace reports whether the object's subject may match pods of a namespace.
func (o EgressGateway) SelectsNamespace(labels Labels) bool {
	return matches(o.Subject.NamespaceSelector, labels)
}

// matches evaluates a selector without validating it. No pod or namespace has an invalid label, so a selector with an
// invalid key or value still has an exact meaning. An unknown operator matches everything, so that the object fails
// closed.
func matches(s metav1.LabelSelector, labels Labels) bool {
	for key, want := range s.MatchLabels {
		if got, ok := labels.Lookup(key); !ok || got != want {
			return false
		}
	}
	return !slices.ContainsFunc(s.MatchExpressions, func(r metav1.LabelSelectorRequirement) bool {
		got, ok := labels.Lookup(r.Key)
		switch listed := ok && slices.Contains(r.Values, got); r.Operator {
		case metav1.LabelSelectorOpIn:
			return !listed
		case metav1.LabelSelectorOpNotIn:
			return listed
		case metav1.LabelSelectorOpExists:
			return !ok
		case metav1.LabelSelectorOpDoesNotExist:
			return ok
		}
		return false
	})
}

// Parse converts a spec. An invalid spec yields a rejected object with the widest scope that its author could have
// meant.
func Parse(spec Spec) EgressGateway {
	var p specParser
	o := EgressGateway{Subject: p.parseSubject(spec.Subject), Nodes: p.parseNodes(spec.Nodes), Addresses: p.parseAddresses(spec.Addresses)}
	o.ProbeTargets = p.parseProbeTargets(spec.ProbeTargets, o.Addresses)
	if o.Priority = spec.Priority; o.Priority != nil && (*o.Priority < 0 || *o.Priority > MaxPriority) {
		p.fail("spec.priority is %d; use 0 to %d", *o.Priority, MaxPriority)
	}
	var set netipx.IPSetBuilder
	var complete bool
	if o.SpecDestinations, complete = p.parseCIDRs("spec.destinations", spec.Destinations); !complete || len(o.SpecDestinations) == 0 {
		set.Complement()
	}
	for _, cidr := range o.SpecDestinations {
		set.AddPrefix(cidr.Masked())
	}
	except, _ := p.parseCIDRs("spec.except", spec.Except)
	for _, cidr := range except {
		if cidr == cidr.Masked() {
			set.RemovePrefix(cidr)
		}
	}
	switch o.Destinations = prefixesOf(&set); {
	case len(spec.Destinations) == 0:
		p.fail("spec.destinations is empty; list a CIDR")
	case len(o.Destinations) == 0:
		p.fail("spec.except covers all of spec.destinations; remove an exception")
	case len(o.Addresses) > 0 && !slices.ContainsFunc(o.Addresses, o.HasDestinationsInFamilyOf):
		p.fail("spec.addresses has no IP of a destination's family; add one")
	}
	if len(p.errors) > 0 {
		o.Reason, o.Message = ReasonInvalid, strings.Join(p.errors, ". ")
	}
	return o
}

// HasDestinationsInFamilyOf reports whether the object has a destination in the IP family of addr.
func (o EgressGateway) HasDestinationsInFamilyOf(addr netip.Addr) bool {
	n := len(o.Destinations)
	return n > 0 && (o.Destinations[0].Addr().Is4() == addr.Is4() || o.Destinations[n-1].Addr().Is4() == addr.Is4())
}

type specParser struct{ errors []string }

// fail records a validation error. Only the first few are kept, so that they fit in a condition.
func (p *specParser) fail(format string, args ...any) {
	const maxErrors = 5
	if len(p.errors) < maxErrors {
		p.errors = append(p.errors, fmt.Sprintf(format, args...))
	}
}

func (p *specParser) parseSubject(s Subject) (out PodSubject) {
	switch {
	case (s.Namespaces == nil) == (s.Pods == nil):
		p.fail("spec.subject must have either namespaces or pods; until then it selects all pods")
	case s.Pods != nil:
		out = *s.Pods
	default:
		out.NamespaceSelector = *s.Namespaces
	}
	for _, selector := range []metav1.LabelSelector{out.NamespaceSelector, out.PodSelector} {
		if _, err := metav1.LabelSelectorAsSelector(&selector); err != nil {
			p.fail("spec.subject has an invalid selector, which may not select the intended pods: %.300v", err)
		}
	}
	return out
}

// parseCIDRs returns the entries that can be parsed, and whether that is all of them.
func (p *specParser) parseCIDRs(field string, texts []string) (out []netip.Prefix, complete bool) {
	if len(texts) > MaxCIDRs {
		p.fail("%s has %d entries; the limit is %d", field, len(texts), MaxCIDRs)
		return nil, false
	}
	for i, text := range texts {
		cidr, err := netip.ParsePrefix(text)
		switch {
		case err != nil || cidr.Addr().Is4In6():
			p.fail("%s[%d]: %.60q is not a CIDR; write it like 192.0.2.0/24 or 2001:db8::/32", field, i, text)
			continue
		case cidr != cidr.Masked():
			p.fail("%s[%d]: %s has host bits; write %s or %s/%d", field, i, cidr, cidr.Masked(), cidr.Addr(), cidr.Addr().BitLen())
		}
		out = append(out, cidr)
	}
	return out, len(out) == len(texts)
}

func (p *specParser) parseNodes(names []string) []string {
	if len(names) == 0 || len(names) > MaxNodes {
		p.fail("spec.nodes has %d entries; list 1 to %d Node names", len(names), MaxNodes)
		return nil
	}
	return names
}

func (p *specParser) parseAddresses(texts []string) (out []netip.Addr) {
	if len(texts) == 0 || len(texts) > MaxAddresses {
		p.fail("spec.addresses has %d entries; list 1 to %d IPs", len(texts), MaxAddresses)
		return nil
	}
	for i, text := range texts {
		addr, err := netip.ParseAddr(text)
		if err != nil || !isUnicast(addr) {
			p.fail("spec.addresses[%d]: %.60q is not a unicast IP; write it like 192.0.2.10 or 2001:db8::10", i, text)
			continue
		}
		out = append(out, addr)
	}
	return out
}

func (p *specParser) parseProbeTargets(texts []string, addresses []netip.Addr) (out []netip.AddrPort) {
	if len(texts) > MaxProbeTargets {
		p.fail("spec.probeTargets has %d entries; the limit is %d", len(texts), MaxProbeTargets)
		return nil
	}
	for i, text := range texts {
		switch target, err := netip.ParseAddrPort(text); {
		case err != nil || target.Port() == 0 || !isUnicast(target.Addr()):
			p.fail("spec.probeTargets[%d]: %.60q is not a unicast IP with a port; write it like 192.0.2.10:443 or [2001:db8::10]:443", i, text)
		case !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return a.Is4() == target.Addr().Is4() }):
			p.fail("spec.probeTargets[%d]: spec.addresses has no IP of the family of %s; remove the target", i, target)
		default:
			out = append(out, target)
		}
	}
	return out
}

func isUnicast(addr netip.Addr) bool {
	return addr.IsGlobalUnicast() && !addr.Is4In6() && addr.Zone() == ""
}
