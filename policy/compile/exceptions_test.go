package compile

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestExceptionsGolden also requires that the lists of exceptions go with them. The kernel tests load the golden file.
func TestExceptionsGolden(t *testing.T) {
	in := coffee()
	plain := in.Network
	in.Network.Exceptions = Exceptions{
		NodeAddresses: addresses("172.18.0.2", "fc00::2"), FirstPort: 10251, LastPort: 51819, Relay: netip.MustParsePrefix("248.0.0.0/6"),
		PreviousInterfaces: []string{"flannel.1"}, PreviousNodes: []string{"two"},
	}
	c := CompilerOf(in)
	golden(t, "exceptions.nft", c.Ruleset().String())
	c.SetNetwork(plain)
	if d := cmp.Diff(Compile(coffee()).String(), c.Ruleset().String()); d != "" {
		t.Errorf("after the exceptions were removed (-want +got):\n%s", d)
	}
}
