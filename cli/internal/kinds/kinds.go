// Package kinds lists the kinds of Kith's API group for the CLI.
//
// A command that reads manifests either evaluates the objects of a kind, or reports that it did not. Package manifest
// reports every listed kind that it does not return to the command, so a new kind needs only an entry in All.
package kinds

import (
	"slices"
	"strings"
)

// The API group and version of all kinds.
const (
	Group      = "kith.network"
	Version    = "v1alpha1"
	APIVersion = Group + "/" + Version
)

// The names of the kinds.
const (
	EgressGateway  = "EgressGateway"
	NodeFirewall   = "NodeFirewall"
	TrafficHistory = "TrafficHistory"
)

// Kind describes one of Kith's custom resources.
type Kind struct {
	Name, Plural string
	Namespaced   bool
	// Enforced is true if the agents compile rules from the objects.
	Enforced bool
	// Limitation follows Plural in the note about manifests that a command did not evaluate.
	Limitation string
	// Affects names the connections that an enforced kind applies to.
	Affects string
}

// All returns the kinds, sorted by name.
func All() []Kind {
	return []Kind{
		{
			Name: EgressGateway, Plural: "EgressGateways", Enforced: true,
			Limitation: "which only kith policy diff evaluates", Affects: "a destination outside the cluster",
		},
		{
			Name: NodeFirewall, Plural: "NodeFirewalls", Enforced: true,
			Limitation: "which only kith policy diff and apply evaluate", Affects: "a client outside the cluster",
		},
		{Name: TrafficHistory, Plural: "TrafficHistories", Namespaced: true, Limitation: "which are read only from a cluster"},
	}
}

// Enforced returns the kinds that the agents compile rules from.
func Enforced() []Kind { return slices.DeleteFunc(All(), func(k Kind) bool { return !k.Enforced }) }

// Names returns the names of all kinds.
func Names() (names []string) {
	for _, k := range All() {
		names = append(names, k.Name)
	}
	return names
}

// Find returns the kind with the given name. It ignores case, so that a mistyped kind can be recognized.
func Find(name string) (Kind, bool) {
	for _, k := range All() {
		if strings.EqualFold(k.Name, name) {
			return k, true
		}
	}
	return Kind{}, false
}

// Resource returns the name of the kind's API resource.
func (k Kind) Resource() string { return strings.ToLower(k.Plural) }

// OmittedLine returns the line of a result that names the kinds which were not evaluated, or "" if there are none. The
// line starts with prefix and ends with a line break.
func OmittedLine(prefix string, names []string) string {
	if len(names) == 0 {
		return ""
	}
	return prefix + "Not evaluated: " + strings.Join(names, ", ") + "\n"
}
