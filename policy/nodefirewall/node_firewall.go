package nodefirewall

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// The type of the objects in the Kubernetes API.
const (
	APIVersion = "kith.network/v1alpha1"
	Kind       = "NodeFirewall"
)

const (
	// ConfirmedAnnotation makes a management restriction permanent while its value is [Management.Digest].
	ConfirmedAnnotation = "kith.network/management-confirmed"
	// ConfirmedListAnnotation has the restriction whose digest is in ConfirmedAnnotation. Unlike the status, it is part
	// of manifests and backups.
	ConfirmedListAnnotation = "kith.network/management-confirmed-list"
	// TrialAnnotation marks the objects that kith policy apply has created or suspended.
	TrialAnnotation = policy.TrialKey
	// TrialSuffix is appended to the name of a suspended object to form the name of its new version.
	TrialSuffix = "-trial"
	// LastAppliedAnnotation is where kubectl apply records the manifest.
	LastAppliedAnnotation = "kubectl.kubernetes.io/last-applied-configuration"
)

// NodeFirewall is the parsed form of the API object.
type NodeFirewall struct {
	Name, UID  string
	Generation int64
	Selector   labels.Selector
	Rules      []Rule // only the valid ones
	Management Management
	Audit      bool
	Window     policy.EnforcementWindow
	InTrial    bool // kith policy apply has set the end of Window
	Suspended  bool // kith policy apply has set the start of Window
	Errors     []FieldError
}

// Rule allows the connections that match From, To and Ports. A nil list matches everything.
type Rule struct {
	Index int // in spec.ingress
	From  []netip.Prefix
	To    []netip.Prefix // matches the address that the client connects to
	Ports []PortRange
}

// PortRange is an inclusive range of ports.
type PortRange struct {
	Protocol    identity.Protocol
	First, Last uint16
}

func (p PortRange) String() string {
	if p.First == p.Last {
		return fmt.Sprintf("%d/%s", p.First, p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Protocol)
}

// FieldError is an invalid field of an object.
type FieldError struct{ Field, Message string }

func (e FieldError) String() string { return e.Field + ": " + e.Message }

// EnforcedAt reports whether the object is neither in audit mode nor outside its enforcement window.
func (o NodeFirewall) EnforcedAt(now time.Time) bool { return !o.Audit && o.Window.Contains(now) }

// ErrorSummary returns the first few errors.
func (o NodeFirewall) ErrorSummary() string { return abbreviate(o.Errors, "; ") }

// ResumeAbandoned ends, in place, the suspension of each object whose new version has been deleted. Its nodes would
// otherwise be open until the trial's deadline.
func ResumeAbandoned(all []NodeFirewall) {
	for i, o := range all {
		if o.Suspended && !slices.Contains(Names(all), o.Name+TrialSuffix) {
			all[i].Window.From = time.Time{}
		}
	}
}

// Selects reports whether the object applies to a node with the given labels.
func (o NodeFirewall) Selects(nodeLabels map[string]string) bool {
	return o.Selector.Matches(labels.Set(nodeLabels))
}

// Select returns the objects that select a node with the given labels, sorted by name.
func Select(all []NodeFirewall, nodeLabels map[string]string) []NodeFirewall {
	selected := slices.DeleteFunc(slices.Clone(all), func(o NodeFirewall) bool { return !o.Selects(nodeLabels) })
	slices.SortFunc(selected, func(a, b NodeFirewall) int { return strings.Compare(a.Name, b.Name) })
	for i, o := range selected {
		selected[i].Management = o.Management.onNode(nodeLabels)
	}
	return selected
}

// Version identifies a result of [Select] whose objects come from the API server. It is empty for no objects.
func Version(selected []NodeFirewall) string {
	if len(selected) == 0 {
		return ""
	}
	var parts []any
	for _, o := range selected {
		parts = append(parts, o.UID, o.Generation, o.Audit, o.InTrial, o.Window.From.Unix(), o.Window.Until.Unix(), o.Management.Confirmed(), len(o.Rules))
		if confirmed := o.Management.LastConfirmed; confirmed != nil { // agents of different releases must compute the same result
			parts = append(parts, confirmed.From, confirmed.Ports)
		}
	}
	return shortHash(parts...)
}

// LabelKeys returns the keys of the Node labels that the objects select on.
func LabelKeys(all []NodeFirewall) (keys []string) {
	for _, o := range all {
		requirements, _ := o.Selector.Requirements()
		if confirmed := o.Management.LastConfirmed; confirmed != nil {
			more, _ := confirmed.Selector.Requirements()
			requirements = slices.Concat(requirements, more)
		}
		for _, r := range requirements {
			keys = append(keys, r.Key())
		}
	}
	return keys
}

// Transitions returns the times after now at which an enforcement window starts or ends, in order.
func Transitions(all []NodeFirewall, now time.Time) (times []time.Time) {
	for _, o := range all {
		times = append(times, slices.DeleteFunc(o.Window.Boundaries(), func(t time.Time) bool { return !t.After(now) })...)
	}
	slices.SortFunc(times, time.Time.Compare)
	return slices.CompactFunc(times, time.Time.Equal)
}

// Names returns the objects' names.
func Names(all []NodeFirewall) (names []string) {
	for _, o := range all {
		names = append(names, o.Name)
	}
	return names
}

func shortHash(parts ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, parts...))
	return hex.EncodeToString(sum[:8])
}

// abbreviate joins the first five items, and counts the rest.
func abbreviate[T any](items []T, separator string) string {
	const maxItems = 5
	return phrase.Join(items, separator, maxItems)
}

func anyContains(prefixes []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(addr) })
}

func ipSet(prefixes []netip.Prefix) *netipx.IPSet {
	var b netipx.IPSetBuilder
	for _, p := range prefixes {
		b.AddPrefix(p)
	}
	set, _ := b.IPSet() // fails only for invalid prefixes, which it omits
	return set
}
