package netwalk

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
)

// Diversion is a rule that takes a forwarded Sample off its usual path without dropping it.
type Diversion struct {
	// Place describes the rule.
	Place string
	// Untracked is set if the rule exempts a packet from conntrack. Otherwise it passes the packet to a local proxy.
	Untracked bool
}

// FindDiversion returns the rule that diverts the first packet of s or its reply, provided that no unknown condition is
// true. It returns nil if there is no such rule.
func (f *Firewalls) FindDiversion(s Sample) (*Diversion, error) {
	w, request, reply := f.startWalk(s, &alternatives{descending: true})
	for _, w.packet = range []packet{request, reply} {
		for _, c := range f.kernel.chainsByHook[unix.NF_INET_PRE_ROUTING] {
			if c.isNAT {
				continue
			}
			v, err := w.runChain(c, c.nftObject)
			finding, isFinding := errors.AsType[findingError](err)
			switch {
			case err != nil && !isFinding:
				return nil, err
			case w.packet.untracked:
				return &Diversion{Place: w.describeDrop(c, w.untrackedBy).Place, Untracked: true}, nil
			case finding.Result == agentapi.CheckDiverted && w.packet.phase == phaseRequest:
				return &Diversion{Place: w.describeDrop(c, v.rule).Place}, nil
			}
		}
	}
	return nil, nil
}
