package nodefirewall

import (
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
)

// Management is an object's spec.management.
type Management struct {
	Ports []uint16 // TCP ports in addition to the default ones
	// Requested is true if the object has a list of sources, even an invalid one.
	Requested bool
	From      []netip.Prefix
	// Digest identifies the restriction and the nodes that it selects. It is empty if either is invalid.
	Digest string
	// Confirmation is the value of ConfirmedAnnotation.
	Confirmation string
	// LastConfirmed is the restriction that was confirmed before the object was edited, if it is known. Its sources and
	// ports apply in addition to those above, so that an edit neither removes a client's access nor opens the ports to
	// all.
	LastConfirmed *Restriction
}

// Restriction is a confirmed version of an object's management list.
type Restriction struct {
	Selector labels.Selector
	From     []netip.Prefix
	Ports    []uint16
}

// Confirmed reports whether the confirmation is for the object's current restriction.
func (m Management) Confirmed() bool { return m.Digest != "" && m.Confirmation == m.Digest }

// Admits reports whether the restriction admits a client.
func (m Management) Admits(client netip.Addr) bool {
	wasListed := m.LastConfirmed != nil && anyContains(m.LastConfirmed.From, client)
	return wasListed || anyContains(m.From, client)
}

// withLastConfirmed returns the sources and ports of m together with those of m.LastConfirmed.
func (m Management) withLastConfirmed() ([]netip.Prefix, []uint16) {
	if m.LastConfirmed == nil {
		return m.From, m.Ports
	}
	return slices.Concat(m.From, m.LastConfirmed.From), slices.Concat(m.Ports, m.LastConfirmed.Ports)
}

// onNode returns m as it applies to a node with the given labels. Nothing was ever confirmed for a node that only the
// edited selector matches.
func (m Management) onNode(nodeLabels labels.Set) Management {
	if m.LastConfirmed != nil && !m.LastConfirmed.Selector.Matches(nodeLabels) {
		m.LastConfirmed, m.Confirmation = nil, ""
	}
	return m
}

// restricts reports whether the object closes the management ports to unlisted sources.
func (o NodeFirewall) restricts() bool {
	m := o.Management
	listInTrial := m.Digest != "" && o.InTrial
	return m.Confirmed() || listInTrial || m.LastConfirmed != nil
}

// HasLostList reports whether the object was edited after its confirmation, and the confirmed list is unknown. It then
// keeps the management ports open, because that list may have had the operator's address.
func (o NodeFirewall) HasLostList() bool {
	return o.Management.Requested && o.Management.Confirmation != "" && !o.restricts()
}

// AwaitsConfirmation reports whether the object's restriction is not in force as it is written. An edit that only adds
// sources or ports needs no confirmation.
func (o NodeFirewall) AwaitsConfirmation() bool {
	m := o.Management
	if m.LastConfirmed == nil {
		return m.Requested && !o.restricts()
	}
	return m.Digest == "" || !slices.Equal(selectorTerms(o.Selector), selectorTerms(m.LastConfirmed.Selector)) ||
		len(subtract(ipSet(m.LastConfirmed.From), ipSet(m.From))) > 0 ||
		slices.ContainsFunc(m.LastConfirmed.Ports, func(port uint16) bool { return !slices.Contains(m.Ports, port) })
}

// UnconfirmedEffect returns a clause that says what applies while the object awaits its confirmation.
func (o NodeFirewall) UnconfirmedEffect() string {
	switch {
	case o.Management.LastConfirmed != nil:
		return "the last confirmed list stays in force on its nodes, with the new entries added"
	case o.HasLostList():
		return "the management ports are open to all"
	}
	return "the management ports stay open to all, unless another object restricts them"
}

// confirmCommand returns the command that confirms the object's restriction without a trial.
func (o NodeFirewall) confirmCommand() string {
	return fmt.Sprintf("kubectl annotate --overwrite nodefirewall %s %s=%s", o.Name, ConfirmedAnnotation, o.Management.Digest)
}

// Restriction returns the object's restriction as it is written.
func (o NodeFirewall) Restriction() *Restriction {
	return &Restriction{o.Selector, o.Management.From, o.Management.Ports}
}
