package overlay

import (
	"fmt"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
)

// letterKey returns a recognizable public key in which every byte is letter.
func letterKey(letter byte) claim.Key {
	var k claim.Key
	for i := range k {
		k[i] = letter
	}
	return k
}

// letterKeys returns the public keys of a node's two WireGuard devices: letterKey of the lowercase letter for the first
// device, and of the uppercase letter for the second.
func letterKeys(letter byte) [claim.Lanes]claim.Key {
	return [claim.Lanes]claim.Key{letterKey(letter), letterKey(letter - 'a' + 'A')}
}

// testLocal returns the local configuration and public keys of node "a" in the test cluster.
func testLocal() Local {
	return Local{
		Name: "a", Keys: letterKeys('a'), Devices: [claim.Lanes]string{"kith0", "kith1"}, ListenPort: 51820,
		UnderlayMTU: 1500, Keepalive: 25 * time.Second,
	}
}

// testCluster returns three dual-stack nodes, named "a", "b" and "c" and created in that order.
func testCluster() []Node {
	var nodes []Node
	for i, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, Node{
			Name:        name,
			Created:     time.Unix(int64(i), 0),
			PodCIDRs:    kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i+1), fmt.Sprintf("fd00:244:0:%d::/64", i+1)),
			InternalIPs: kithtest.Addrs(fmt.Sprintf("172.18.0.%d", i+1)),
		})
	}
	return nodes
}

// claimsFor returns a claim (WireGuard key advertisement) for every node, with keys derived from the first letter of
// the node's name.
func claimsFor(nodes []Node) []claim.Claim {
	var out []claim.Claim
	for _, n := range nodes {
		out = append(out, claim.Claim{Node: n.Name, Keys: letterKeys(n.Name[0])})
	}
	return out
}

func mustCompute(t *testing.T, nodes []Node, claims []claim.Claim) Mesh {
	t.Helper()
	m, problems := Compute(testLocal(), nodes, claims, nil)
	for _, p := range problems {
		t.Errorf("unexpected problem: %s", p)
	}
	return m
}
