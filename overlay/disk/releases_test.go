package disk_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/wireguard"
)

// releases returns the names of the testdata directories, one per release, oldest first. Kith supports rolling back to
// every release except the oldest. e1667523, 46d732a5, 6f7a5da8, 0dbba369, 639240e9 and 1150133e have no directory, because
// they write the same bytes as c242c0ec. 0dbba369 adds the field Lost only for a node that has lost an IP.
func releases() []string { return []string{"81b3b15", "75ce8d8", "c242c0ec", "426e4e5e"} }

// decodedState is the decoded content of a state directory.
type decodedState struct {
	keys    *wireguard.Keyring
	signer  disk.Signer
	own     claim.Stored
	cache   overlay.Cache
	secrets []preshared.Secret
}

func copyReleaseState(t *testing.T, release string) disk.Dir {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", release))); err != nil {
		t.Fatal(err)
	}
	return disk.Dir(dir)
}

func loadState(t *testing.T, f disk.Dir) (s decodedState) {
	t.Helper()
	var errs [5]error
	s.keys, errs[0] = wireguard.LoadKeys(f.File(wireguard.KeyFile))
	s.signer, errs[1] = f.LoadSigner()
	s.own, errs[2] = f.LoadClaim()
	s.cache, errs[3] = f.LoadCache()
	s.secrets, errs[4] = f.LoadPresharedKeys()
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	return s
}

// TestMeshIsRestoredFromStateFilesOfEveryRelease rebuilds the mesh from the files that each release wrote, as an agent
// does when the API server is unavailable.
func TestMeshIsRestoredFromStateFilesOfEveryRelease(t *testing.T) {
	for _, release := range releases() {
		t.Run(release, func(t *testing.T) {
			s := loadState(t, copyReleaseState(t, release))
			public, generation := s.keys.Public()
			signed, err := claim.Parse(s.own.Signed)
			if err != nil {
				t.Fatal(err)
			}
			own, err := signed.Verify("n1", s.own.UID, s.signer.Public())
			if err != nil || own.Keys != public || own.Generation != generation || own.SettledGeneration != 2 || own.Epoch != 1700000000 {
				t.Errorf("own claim: %+v, %v", own, err)
			}
			claims := claim.NewStore(7950)
			claims.SetNodes(overlay.ClaimNodes(s.cache.Nodes))
			nodes := overlay.Grant(overlay.PodCIDRBounds{Self: "n1"}, overlay.WithEndpointIPs(s.cache.Nodes, claims), s.cache.Nodes).Nodes
			mesh, problems := overlay.Compute(overlay.Local{Name: "n1", Keys: public, UnderlayMTU: 1500}, nodes, claims.Claims(), nil)
			if len(problems) > 0 || len(mesh.Routes) != 2 || len(mesh.Lanes[0].Peers) != 1 {
				t.Fatalf("routes %v, problems %v", mesh.Routes, problems)
			}
			peer := mesh.Lanes[0].Peers[0]
			const want = "192.0.2.2:51820 [10.244.2.0/24 fd00:244:0:2::/64] [203.0.113.2] map[zone:a] 2"
			if got := fmt.Sprint(peer.Endpoint, peer.AllowedIPs, nodes[1].UnverifiedIPs, nodes[1].Labels, len(s.cache.GossipKeys)); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
			secret := preshared.Secret{
				KeyPair: preshared.KeyPair{Local: public[0], Remote: peer.Key}, Key: overlay.PresharedKey(bytes.Repeat([]byte{7}, 32)), Sequence: 5,
			}
			if !slices.Equal(s.secrets, []preshared.Secret{secret}) {
				t.Errorf("preshared keys: %v", s.secrets)
			}
		})
	}
}

func TestMeshCacheOfReleaseKeepsItsOptionalFields(t *testing.T) {
	cache := loadState(t, copyReleaseState(t, "426e4e5e")).cache
	if cache.JoinedUID == nil {
		t.Fatal("got no JoinedUID, want uid-1")
	}
	for _, field := range []struct {
		name string
		got  any
		want string
	}{
		{"JoinedUID", *cache.JoinedUID, "uid-1"},
		{"APIServerPorts", cache.APIServerPorts, "[6443]"},
		{"APIServers", cache.APIServers, "[192.0.2.10 198.51.100.10]"},
		{"ProxyRanges", cache.ProxyRanges, "[10.244.0.0/16 fd00:244::/56]"},
		{"LoadBalancers", cache.LoadBalancers, "[198.51.100.10]"},
		{"LostIPs", cache.Nodes[0].LostIPs, "[203.0.113.1]"},
		{"EgressAddresses", cache.Nodes[1].EgressAddresses, "192.0.2.102"},
	} {
		if got := fmt.Sprint(field.got); got != field.want {
			t.Errorf("%s: got %s, want %s", field.name, got, field.want)
		}
	}
}

// TestStateSurvivesARollback checks that this build signs and writes exactly the same bytes as each release that
// supports a rollback.
func TestStateSurvivesARollback(t *testing.T) {
	for _, release := range releases()[1:] {
		t.Run(release, func(t *testing.T) { checkRewrittenState(t, release) })
	}
}

func checkRewrittenState(t *testing.T, release string) {
	f := copyReleaseState(t, release)
	s := loadState(t, f)
	claims := claim.NewStore(7950)
	claims.SetNodes(overlay.ClaimNodes(s.cache.Nodes))
	own := claims.Claims()[0]
	signed, err := claim.Sign(own, s.signer.Sign, [claim.Lanes]claim.Signer{s.keys.SignerFor(own.Keys[0]), s.keys.SignerFor(own.Keys[1])})
	err = errors.Join(err, os.RemoveAll(string(f)),
		f.SaveClaim(claim.Stored{UID: own.UID, Signed: signed}), f.SaveCache(s.cache), f.SavePresharedKeys(s.secrets), s.keys.Renumber(own.Generation))
	if err != nil {
		t.Fatal(err)
	}
	released := copyReleaseState(t, release)
	for _, name := range []string{"claim", "mesh", "preshared", wireguard.KeyFile} {
		want, _ := released.File(name).Read()
		if got, err := f.File(name).Read(); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s (%v):\n%s\nwant:\n%s", name, err, got, want)
		}
	}
}

// TestStoredKeysAreDiscardedOnlyIfCopiedFromAnotherNode checks that keys are replaced only on proof that they belong to
// another node.
func TestStoredKeysAreDiscardedOnlyIfCopiedFromAnotherNode(t *testing.T) {
	intact := func(disk.Dir) error { return nil }
	without := func(name string) func(disk.Dir) error {
		return func(f disk.Dir) error { return os.Remove(f.File(name).String()) }
	}
	for name, c := range map[string]struct {
		node   string
		damage func(disk.Dir) error
		cloned bool
	}{
		"same node":           {"n1", intact, false},
		"lost signing key":    {"n1", without("signing.key"), false},
		"lost claim":          {"n1", without("claim"), false},
		"corrupt claim":       {"n1", func(f disk.Dir) error { return f.File("claim").Write([]byte("x"), time.Time{}) }, false},
		"clone":               {"n3", intact, true},
		"interrupted discard": {"n3", without("signing.key"), true},
	} {
		for _, release := range releases() {
			f := copyReleaseState(t, release)
			if err := c.damage(f); err != nil {
				t.Fatal(err)
			}
			want, _ := os.ReadDir(string(f))
			if c.cloned {
				want = nil
			}
			cloned, err := f.DiscardIfCloned(c.node, wireguard.KeyFile)
			if left, _ := os.ReadDir(string(f)); err != nil || cloned != c.cloned || len(left) != len(want) {
				t.Errorf("%s, %s: cloned %t, error %v, files left: %v", name, release, cloned, err, left)
			}
		}
	}
}
