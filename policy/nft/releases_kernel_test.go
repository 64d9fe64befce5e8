//go:build kernel

package nft

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/tap"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// loadGoldenRuleset loads one of the compiler's golden rulesets with the nft tool, and returns the resulting ruleset.
func loadGoldenRuleset(t *testing.T, name string) ruleset.Ruleset {
	t.Helper()
	nfttest.RequireNft(t) // a guest without the tool also lacks the golden files
	ns := kithtest.NewNamespace(t)
	nfttest.RunNft(t, ns, nfttest.GoldenRuleset(t, goldenDir, name), "-f", "-")
	return nfttest.MustRead(t, openTable(t, ns, withoutOwner()))
}

// TestUpgradeAndRollbackDoNotReplaceTable checks that upgrading from each release, and rolling back to it, updates the
// table in place. Replacing the table would briefly remove its filter hooks, and would lose the IPs learned from DNS.
// 6f7a5da8 has the table of 46d732a5, and 1150133e that of 639240e9.
func TestUpgradeAndRollbackDoNotReplaceTable(t *testing.T) {
	current := loadGoldenRuleset(t, "domains")
	for _, release := range []string{"81b3b15", "75ce8d8", "c242c0ec", "e1667523", "46d732a5", "0dbba369", "639240e9", "426e4e5e"} {
		t.Run(release, func(t *testing.T) {
			ns := kithtest.NewNamespace(t)
			nfttest.RunNft(t, ns, "", "-f", filepath.Join("testdata", "release-"+release+".nft"))
			table := openTable(t, ns)
			if ruleset.Diff(current, nfttest.MustRead(t, table)).Replace {
				t.Error("a rollback replaces the table")
			}
			if nfttest.Reconcile(t, table, current).Replace {
				t.Error("the upgrade replaces the table")
			}
			nfttest.CheckRuleset(t, table, current)
		})
	}
}

// TestNftToolShowsCauseOfEveryDropRule upgrades the table of v0.2.0, whose drop rules have no comments.
// Afterward, the nft tool must show a comment with the cause on every drop and reject rule.
func TestNftToolShowsCauseOfEveryDropRule(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	nfttest.RunNft(t, ns, "", "-f", "testdata/release-c242c0ec.nft")
	nfttest.Reconcile(t, openTable(t, ns), loadGoldenRuleset(t, "exceptions"))
	listing := nfttest.RunNft(t, ns, "", "list", "table", "inet", "kith")
	for line := range strings.Lines(listing) {
		if (strings.Contains(line, " drop") || strings.Contains(line, " reject")) && !strings.Contains(line, ` comment "`) {
			t.Errorf("got a rule without a cause: %s", strings.TrimSpace(line))
		}
	}
	for _, want := range []string{`counter packets 0 bytes 0 drop comment "spoofed"`, `reject with tcp reset comment "no-connection"`} {
		if !strings.Contains(listing, want) {
			t.Errorf("the listing lacks %s:\n%s", want, listing)
		}
	}
}

// TestOldNftToolDoesNotCrashOnTable checks that Kith's sets do not crash nft 0.9.8 (Debian 11), which parses the sets
// of all tables for every command.
func TestOldNftToolDoesNotCrashOnTable(t *testing.T) {
	old := os.Getenv("KITH_OLD_NFT")
	if old == "" {
		t.Skip("NOT CHECKED here: set KITH_OLD_NFT to the path of nft 0.9.8")
	}
	ns := kithtest.NewNamespace(t)
	kithtest.InNamespace(t, ns, func() {
		if kithtest.IsLinuxBefore(t, 5, 12) {
			t.Log("NOT CHECKED here: the DNS table requires Linux 5.12")
			return
		}
		dnsTable, err := tap.Open(slog.New(slog.DiscardHandler), nil, nil)
		must(t, "create the DNS table", err)
		t.Cleanup(func() { dnsTable.Close() })
	})
	confirmed := compile.NewCompiler()
	confirmed.SetConfirmedMTUs([]ruleset.ConfirmedMTU{{Address: netip.MustParseAddr("192.0.2.2"), Size: 1500}, {Address: netip.MustParseAddr("2001:db8::2"), Size: 1400}})
	all := []ruleset.Ruleset{confirmed.Ruleset(), fullRuleset()}
	for _, name := range []string{"domains", "tiers", "ranges", "blocks", "named-port"} {
		all = append(all, loadGoldenRuleset(t, name))
	}
	table := openTable(t, ns)
	for _, want := range all {
		nfttest.Reconcile(t, table, want)
		nfttest.RunNftBinary(t, old, ns, "add table ip host\nadd chain ip host c\nadd rule ip host c tcp dport 22 accept\n", "-f", "-")
		if out := nfttest.RunNftBinary(t, old, ns, "", "list", "ruleset"); !strings.Contains(out, "table inet kith {") || !strings.Contains(out, "tcp dport 22") {
			t.Fatalf("incomplete listing:\n%s", out)
		}
	}
}
