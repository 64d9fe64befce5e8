package nodefirewall

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/json"
)

// confirmedField is the field of the status that stores the last confirmed Restriction.
const confirmedField = "confirmed"

// digest must never change its computation, because users keep the result in their manifests.
func (r *Restriction) digest() string {
	return shortHash(selectorTerms(r.Selector), ipSet(r.From).Prefixes(), r.Ports)
}

// fields returns r as the status and ConfirmedListAnnotation store it.
func (r *Restriction) fields() map[string]any {
	from, ports := []any{}, []any{}
	for _, cidr := range r.From {
		from = append(from, cidr.String())
	}
	for _, port := range r.Ports {
		ports = append(ports, int64(port))
	}
	return map[string]any{"nodeSelector": strings.Join(selectorTerms(r.Selector), ","), "from": from, "ports": ports}
}

// parseRestriction is the inverse of Restriction.fields. It returns nil for an invalid value.
func parseRestriction(value any) *Restriction {
	fields, _ := value.(map[string]any)
	text, isText := fields["nodeSelector"].(string)
	selector, err := labels.Parse(text)
	var p parser
	r := &Restriction{Selector: selector, From: p.parseCIDRs("", fields, "from", maxManagementCIDRs)}
	ports, _ := fields["ports"].([]any)
	for _, port := range ports[:min(len(ports), maxManagementPorts)] {
		r.Ports = append(r.Ports, p.parsePort("", port, 1))
	}
	if !isText || err != nil || len(r.From) == 0 || len(p.Errors) > 0 {
		return nil
	}
	return r
}

// ListAnnotation returns the value of ConfirmedListAnnotation that goes with Management.Digest, or "" without a digest.
func (o NodeFirewall) ListAnnotation() string {
	if o.Management.Digest == "" {
		return ""
	}
	text, _ := json.Marshal(o.Restriction().fields()) // strings and numbers cannot fail
	return string(text)
}

// StatusFields returns the fields of the object's status that must change with its confirmation. A nil value removes a
// field.
func (o NodeFirewall) StatusFields() map[string]any {
	switch m := o.Management; {
	case !m.Requested || m.Confirmation == "":
		return map[string]any{confirmedField: nil}
	case m.Confirmed():
		return map[string]any{confirmedField: o.Restriction().fields()}
	case m.LastConfirmed != nil: // the object may have been recreated without its status
		return map[string]any{confirmedField: m.LastConfirmed.fields()}
	}
	return nil
}

// findConfirmed returns the restriction that was confirmed before o was edited, or nil. o is parsed from u. A recreated
// object has no status, so its restriction is then identified by the digest.
func findConfirmed(o NodeFirewall, u *unstructured.Unstructured) *Restriction {
	stored, _, _ := unstructured.NestedFieldNoCopy(u.Object, "status", confirmedField)
	if r := parseRestriction(stored); r != nil {
		return r
	}
	var saved map[string]any
	if json.Unmarshal([]byte(u.GetAnnotations()[ConfirmedListAnnotation]), &saved) == nil {
		if r := parseRestriction(saved); r != nil && r.digest() == o.Management.Confirmation {
			return r
		}
	}
	// Ports that the stored status reports as open stay open, because the operator may depend on that by now.
	if o.Management.Digest == "" || isReportedUnconfirmed(u) {
		return nil
	}
	return o.Restriction().findSubset(o.Management.Confirmation)
}

func isReportedUnconfirmed(u *unstructured.Unstructured) bool {
	value, _, _ := unstructured.NestedFieldNoCopy(u.Object, "status", "conditions")
	all, _ := value.([]any)
	return slices.ContainsFunc(all, func(item any) bool {
		fields, _ := item.(map[string]any)
		return fields["reason"] == reasonUnconfirmed
	})
}

// maxHashedEntries limits the work of findSubset. It covers every subset of 11 entries, and one addition among 180.
const maxHashedEntries = 1 << 15

// findSubset returns the restriction that has the given digest, and from which r differs only by added sources and
// ports. It tries the fewest additions first, and returns nil if it finds none. It does not find a CIDR that was
// widened in place. The agents skip this search for an object whose status already says Unconfirmed.
func (r *Restriction) findSubset(digest string) *Restriction {
	type candidate struct {
		Restriction
		removable int // how many of the first entries may still be removed, counting sources before ports
	}
	entries := len(r.From) + len(r.Ports)
	queue := []candidate{{*r, entries}}
	for next := 0; next < len(queue); next++ {
		c := queue[next]
		if len(c.From) > 0 && c.digest() == digest {
			return &c.Restriction
		}
		for i := c.removable - 1; i >= 0 && len(queue)*entries < maxHashedEntries; i-- {
			smaller := candidate{c.Restriction, i}
			if port := i - len(r.From); port >= 0 {
				smaller.Ports = slices.Concat(c.Ports[:port], c.Ports[port+1:])
			} else {
				smaller.From = slices.Concat(c.From[:i], c.From[i+1:])
			}
			queue = append(queue, smaller)
		}
	}
	return nil
}
