package compile

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// Cause is why the table drops a packet, where it is not a policy that does.
type Cause string

// The causes.
const (
	LeavesInClear Cause = "leaves-in-clear" // it was about to leave for another node or its pods outside the mesh
	ComesInClear  Cause = "comes-in-clear"  // it is from or for a pod, and came beside the mesh
	Untranslated  Cause = "untranslated"    // it was about to leave the cluster under a pod's address, since it is of no connection
	Spoofed       Cause = "spoofed"         // a pod sent it under another's address, as a router, or to its node's loopback
	LinkLocal     Cause = "link-local"      // what IPv6 says on every link, and nobody behind a pod's interface needs
	NotOpen       Cause = "not-open"        // the pod's interface is not open yet, or not any more
	NotHere       Cause = "not-here"        // it came out of the mesh, and is for no pod of this node
	MeshPort      Cause = "mesh-port"       // it is for a port where only nodes hear each other
	ICMPError     Cause = "icmp-error"      // an ICMP error that is not from an end of its connection, or is not true
	CutProbe      Cause = "cut-probe"       // another node's probe of a size, which a router has cut in pieces
	NoConnection  Cause = "no-connection"   // it belongs to no connection that policies could judge
	Limited       Cause = "limited"         // it opens a connection beyond its pod's limit
	OtherCause    Cause = "other"           // somebody else's rule in the table
)

// Causes returns all causes.
func Causes() []Cause {
	return []Cause{
		LeavesInClear, ComesInClear, Untranslated, Spoofed, LinkLocal, NotOpen, NotHere, MeshPort, ICMPError, CutProbe, NoConnection, Limited, OtherCause,
	}
}

// causeOfChain is why most of the fixed chains drop.
var causeOfChain = map[string]Cause{
	"prerouting": ComesInClear, fromPod: Spoofed, fromMesh: NotHere, "postrouting": LeavesInClear, nodeLeaving: LeavesInClear, toPod: NotOpen,
	"forward_egress": LinkLocal, "forward_ingress": NotOpen, byIPVSHere: NotOpen,
	receivers: NotOpen, admitted: NotOpen, ownNode: NotOpen, byIPVS: NotOpen,
	podErrors: ICMPError, meshErrors: ICMPError, outerErrors: ICMPError, errorKinds: ICMPError, unknownErrors: ICMPError,
	farPorts: MeshPort, ownPorts: MeshPort, meshOnly: MeshPort, pieces: CutProbe,
	unjudged: NoConnection, closed: NoConnection, lost: NoConnection, lostOwn: NoConnection,
}

// CauseOf returns why a rule drops that is in none of the policies' chains, by the sets that it looks at.
func CauseOf(chain string, sets []string) Cause {
	looksAt := func(all ...string) bool {
		return slices.ContainsFunc(all, func(set string) bool { return slices.Contains(sets, set) })
	}
	switch {
	case chain == "postrouting" && looksAt(ruleset.SetOwn4, ruleset.SetOwn6):
		return Untranslated
	case chain == fromPod && looksAt(ruleset.SetOpened):
		return NotOpen
	case chain == fromPod && looksAt(ruleset.SetLinkLocal):
		return LinkLocal
	case strings.HasPrefix(chain, limitPod):
		return Limited
	case strings.HasPrefix(chain, ruleset.MapProved4), strings.HasPrefix(chain, ruleset.MapProved6):
		return ICMPError
	}
	if cause, ok := causeOfChain[chain]; ok {
		return cause
	}
	return OtherCause
}
