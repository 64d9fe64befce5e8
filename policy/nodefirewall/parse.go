package nodefirewall

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/json"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The limits of one object.
const (
	MaxRules               = 64
	MaxPortsPerRule        = 256
	MaxCIDRs               = 20000 // of the clients, in all ingress rules together
	MaxDestinationsPerRule = 64
	maxManagementCIDRs     = 1024
	maxManagementPorts     = 16
)

// Parse converts a NodeFirewall. It accepts any content, and lists what is invalid in NodeFirewall.Errors.
func Parse(u *unstructured.Unstructured) NodeFirewall {
	p := parser{NodeFirewall: NodeFirewall{Name: u.GetName(), UID: string(u.GetUID()), Generation: u.GetGeneration()}}
	spec := p.mapping("spec", u.Object["spec"], "nodeSelector", "ingress", "management")
	p.parseSelector(spec["nodeSelector"])
	selectorIsValid := len(p.Errors) == 0
	if spec["management"] != nil {
		p.parseManagement(spec["management"])
	}
	if p.Management.Requested && len(p.Errors) == 0 {
		p.Management.Digest = p.Restriction().digest()
	}
	p.parseRules(restoreNullLists(spec["ingress"], u.GetAnnotations()[LastAppliedAnnotation]))
	if !selectorIsValid {
		p.Selector, p.Rules = labels.Everything(), nil
	}
	p.parseAnnotations(u.GetAnnotations())
	if p.HasLostList() {
		p.Management.LastConfirmed = findConfirmed(p.NodeFirewall, u)
	}
	return p.NodeFirewall
}

// restoreNullLists returns the rules as the user wrote them, if kubectl apply has dropped a list without a value and so
// widened a rule. Otherwise it returns stored.
func restoreNullLists(stored any, lastApplied string) any {
	var manifest map[string]any
	if !strings.Contains(lastApplied, ":null") || json.Unmarshal([]byte(lastApplied), &manifest) != nil {
		return stored
	}
	written, _, _ := unstructured.NestedSlice(manifest, "spec", "ingress")
	storedRules, _ := stored.([]any)
	rules := slices.Clone(storedRules)
	for _, item := range written {
		fields, _ := item.(map[string]any)
		withoutNulls := maps.Clone(fields)
		maps.DeleteFunc(withoutNulls, func(_ string, value any) bool { return value == nil })
		if i := slices.IndexFunc(rules, func(rule any) bool { return reflect.DeepEqual(rule, withoutNulls) }); i >= 0 {
			rules[i], stored = item, rules
		}
	}
	return stored
}

// selectorTerms returns a selector's requirements in a canonical order.
func selectorTerms(s labels.Selector) (terms []string) {
	requirements, _ := s.Requirements()
	for _, r := range requirements {
		terms = append(terms, r.String())
	}
	return sortedSet(terms)
}

type parser struct{ NodeFirewall }

func (p *parser) fail(field, format string, args ...any) {
	p.Errors = append(p.Errors, FieldError{field, fmt.Sprintf(format, args...)})
}

// quote returns the start of a value from the user, for an error message.
func quote(value any) string { return fmt.Sprintf("%.64q", fmt.Sprint(value)) }

// mapping returns the fields of value, and rejects unknown ones: a misspelled "from" would otherwise allow every
// client.
func (p *parser) mapping(field string, value any, known ...string) map[string]any {
	fields, ok := value.(map[string]any)
	if !ok || len(fields) == 0 {
		p.fail(field, "must be a mapping with at least one of the fields %s", strings.Join(known, ", "))
	}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if !slices.Contains(known, key) {
			p.fail(field, "unknown field %s; valid fields: %s", quote(key), strings.Join(known, ", "))
		}
	}
	return fields
}

// optionalList returns the items of a list, by their field paths. It rejects an empty list, which a template may have
// produced by mistake.
func (p *parser) optionalList(parent string, fields map[string]any, key string, maxItems int) iter.Seq2[string, any] {
	value, present := fields[key]
	items, _ := value.([]any)
	if present && (len(items) == 0 || len(items) > maxItems) {
		p.fail(parent+"."+key, "must be a list of 1 to %d items, or be omitted", maxItems)
		items = nil
	}
	return func(yield func(string, any) bool) {
		for i, item := range items {
			if !yield(fmt.Sprintf("%s.%s[%d]", parent, key, i), item) {
				return
			}
		}
	}
}

func (p *parser) parseSelector(value any) {
	const field = "spec.nodeSelector"
	fields, ok := value.(map[string]any)
	if !ok {
		p.fail(field, "must be a label selector; {} selects all nodes")
		return
	}
	matchLabels, _ := fields["matchLabels"].(map[string]any)
	p.rejectNulls(field, fields, "set one, or remove the field")
	p.rejectNulls(field+".matchLabels", matchLabels, `set one, or write "" for an empty value`)
	var selector metav1.LabelSelector
	err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(fields, &selector, true)
	if err == nil {
		p.Selector, err = metav1.LabelSelectorAsSelector(&selector)
	}
	if err != nil {
		p.fail(field, "must have valid matchLabels or matchExpressions: %.300s", err.Error())
	}
}

// rejectNulls reports the fields without a value, which an unset template value produces.
func (p *parser) rejectNulls(parent string, fields map[string]any, fix string) {
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if fields[key] == nil {
			p.fail(parent, "%s has no value: %s", quote(key), fix)
		}
	}
}

func (p *parser) parseRules(value any) {
	items, ok := value.([]any)
	if value != nil && !ok || len(items) > MaxRules {
		p.fail("spec.ingress", "must be a list of at most %d rules", MaxRules)
	}
	cidrs := 0
	for i, item := range items[:min(len(items), MaxRules)] {
		field, errorsBefore := fmt.Sprintf("spec.ingress[%d]", i), len(p.Errors)
		fields := p.mapping(field, item, "from", "to", "ports")
		r := Rule{Index: i, From: p.parseCIDRs(field, fields, "from", MaxCIDRs), To: p.parseCIDRs(field, fields, "to", MaxDestinationsPerRule)}
		for portField, port := range p.optionalList(field, fields, "ports", MaxPortsPerRule) {
			r.Ports = append(r.Ports, p.parsePortRange(portField, port))
		}
		if cidrs+len(r.From) > MaxCIDRs {
			p.fail(field+".from", "the rules have more than %d CIDRs together; move this one to another NodeFirewall", MaxCIDRs)
		}
		if len(p.Errors) == errorsBefore {
			p.Rules = append(p.Rules, r)
			cidrs += len(r.From)
		}
	}
}

func (p *parser) parseCIDRs(parent string, fields map[string]any, key string, maxItems int) (all []netip.Prefix) {
	for field, item := range p.optionalList(parent, fields, key, maxItems) {
		text, _ := item.(string)
		switch cidr, err := netip.ParsePrefix(text); {
		case err != nil || cidr.Addr().Is4In6():
			p.fail(field, "%s is not a CIDR; use a form such as 192.0.2.0/24, 192.0.2.7/32 or 2001:db8::/32", quote(item))
		case cidr != cidr.Masked():
			p.fail(field, "%s has host bits set; use %s, or %s for one address", cidr, cidr.Masked(), HostPrefix(cidr.Addr()))
		default:
			all = append(all, cidr)
		}
	}
	return all
}

func portProtocols() []identity.Protocol {
	return []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP}
}

func (p *parser) parsePortRange(field string, value any) PortRange {
	fields := p.mapping(field, value, "port", "endPort", "protocol")
	if len(fields) == 0 {
		return PortRange{}
	}
	r := PortRange{Protocol: identity.TCP, First: p.parsePort(field+".port", fields["port"], 1)}
	if r.Last = r.First; fields["endPort"] != nil {
		r.Last = p.parsePort(field+".endPort", fields["endPort"], max(r.First, 1))
	}
	if i := slices.IndexFunc(portProtocols(), func(known identity.Protocol) bool { return fields["protocol"] == known.String() }); i >= 0 {
		r.Protocol = portProtocols()[i]
	} else if fields["protocol"] != nil {
		p.fail(field+".protocol", "%s is not supported; use TCP, UDP or SCTP", quote(fields["protocol"]))
	}
	return r
}

func (p *parser) parsePort(field string, value any, lowest uint16) uint16 {
	n, _ := value.(int64)
	if n < int64(lowest) || n > math.MaxUint16 {
		p.fail(field, "must be a number from %d to 65535, without quotes", lowest)
		return 0
	}
	return uint16(n)
}

func (p *parser) parseManagement(value any) {
	const field = "spec.management"
	fields, m := p.mapping(field, value, "from", "ports"), &p.Management
	_, m.Requested = fields["from"]
	m.From = p.parseCIDRs(field, fields, "from", maxManagementCIDRs)
	for portField, item := range p.optionalList(field, fields, "ports", maxManagementPorts) {
		if port := p.parsePort(portField, item, 1); port != 0 {
			m.Ports = append(m.Ports, port)
		}
	}
	m.Ports = sortedSet(m.Ports)
}

// parseAnnotations reads the mode and the enforcement window. Like a policy, an object with invalid annotations is
// enforced.
func (p *parser) parseAnnotations(all map[string]string) {
	const prefix = "metadata.annotations."
	if text, present := all[identity.ModeKey]; present {
		mode, known := policy.ParseMode(text)
		if p.Audit = mode == policy.Audit; !known {
			p.fail(prefix+identity.ModeKey, "%s is not a mode, so the object is enforced; use audit or enforce", quote(text))
		}
	}
	errorsBefore := len(p.Errors)
	parseTime := func(key string) time.Time {
		text, present := all[key]
		at, ok := policy.ParseTime(text)
		if present && !ok {
			p.fail(prefix+key, "%s is not a time, so the object is always enforced; use a form such as 2026-01-31T16:00:00Z", quote(text))
		}
		return at
	}
	window := policy.EnforcementWindow{From: parseTime(policy.EnforceFromKey), Until: parseTime(policy.EnforceUntilKey)}
	if !window.Until.IsZero() && !window.From.Before(window.Until) {
		p.fail(prefix+policy.EnforceUntilKey, "is not after the start time, so the object is always enforced; use a later time")
	}
	if len(p.Errors) == errorsBefore {
		p.Window = window
	}
	p.InTrial = all[TrialAnnotation] != "" && !p.Window.Until.IsZero()
	p.Suspended = all[TrialAnnotation] != "" && !p.Window.From.IsZero()
	p.Management.Confirmation = all[ConfirmedAnnotation]
}

func sortedSet[T cmp.Ordered](items []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(items)))
}
