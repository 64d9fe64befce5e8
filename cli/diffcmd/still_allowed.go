package diffcmd

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy/diff"
)

// allowedTraffic is traffic that stays allowed beside a Change that denies. Its fields mean the same as those of a
// Change by selector.
type allowedTraffic struct {
	Subject   string      `json:"subject"`
	Peers     []string    `json:"others"`
	Ports     string      `json:"ports"`
	Ranges    []portRange `json:"ranges"`
	PortNames []string    `json:"portNames,omitempty"`
	Partial   bool        `json:"partial,omitempty"`
	Reason    string      `json:"reason"`
}

func stillAllowedTraffic(lines []diff.SelectorLine) (all []allowedTraffic) {
	for _, l := range lines {
		c := newSelectorChange(l)
		all = append(all, allowedTraffic{
			Subject: l.Subject, Peers: c.Peers, Ports: c.Ports, Ranges: c.Ranges, PortNames: c.PortNames, Partial: c.Partial, Reason: l.New.String(),
		})
	}
	return all
}

// stillAllowedTexts describes each entry of c.StillAllowed.
func (c Change) stillAllowedTexts() (all []string) {
	for _, a := range c.StillAllowed {
		kept := Change{Direction: c.Direction, Peers: a.Peers, Ports: a.Ports, Partial: a.Partial}
		text := fmt.Sprintf("%s: %s (%s)", kept.Peer(), kept.portText(), a.Reason)
		if !slices.Equal(c.Subjects, []string{a.Subject}) {
			text = "for " + a.Subject + ", " + text
		}
		all = append(all, text)
	}
	return slices.Compact(all)
}
