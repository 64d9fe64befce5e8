package compile

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/ruleset"
)

// TestEachRateLimitHasItsOwnChain checks that each IP with an individual limit gets its own chain, and so its own token
// bucket, and that a pod's IPv4 and IPv6 addresses share one chain for the default limit.
func TestEachRateLimitHasItsOwnChain(t *testing.T) {
	in := coffeeCluster()
	in.Attachments = append(in.Attachments, Attachment{Interface: "kith-0000000009", Addresses: mustAddrs("10.244.1.99", "fd00:1::99")})
	c := CompilerOf(in)
	c.Commit()
	c.SetRateLimits([]RateLimit{
		{Address: netip.MustParseAddr("10.244.1.99"), PerSecond: 32},
		{Address: netip.MustParseAddr("10.244.2.10"), PerSecond: 32},
		{Address: netip.MustParseAddr("fd00:1::99"), Side: ServerSide, PerSecond: 7},
	})
	checkGolden(t, "limits/some.txt", c.Commit().String())
	c.SetPodRateLimit(16)
	checkGolden(t, "limits/all.txt", c.Commit().String())
	c.DeleteAttachment("kith-0000000009")
	checkGolden(t, "limits/gone.txt", c.Commit().String())
	c.SetPodRateLimit(0)
	c.SetRateLimits(nil)
	c.Commit()
	if left := chainNamesWithPrefix(c, podLimitChainPrefix); len(left) > 0 {
		t.Errorf("got the chains %v without limits, want none", left)
	}
	for _, set := range []string{ruleset.MapClientLimits4, ruleset.MapClientLimits6, ruleset.MapServerLimits4, ruleset.MapServerLimits6} {
		if n := len(c.Ruleset().Sets[set].Elements); n > 0 {
			t.Errorf("without limits %s has %d elements", set, n)
		}
	}
}

func chainNamesWithPrefix(c *Compiler, prefix string) []string {
	var out []string
	for name := range c.Ruleset().Chains {
		if strings.HasPrefix(name, prefix) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// TestRateLimitsDoNotDependOnCallOrder checks that the order of calls does not affect the rate limits, and that setting
// the same limits again writes nothing.
func TestRateLimitsDoNotDependOnCallOrder(t *testing.T) {
	limits := []RateLimit{{Address: netip.MustParseAddr("10.244.1.10"), PerSecond: 32}, {Address: netip.MustParseAddr("10.244.1.10"), PerSecond: 3}}
	first := NewCompiler()
	first.SetRateLimits(limits)
	first.SetPodRateLimit(100)
	for _, a := range coffeeCluster().Attachments {
		first.PutAttachment(a)
	}
	second := CompilerOf(coffeeCluster())
	second.SetPodRateLimit(100)
	second.Commit()
	slices.Reverse(limits)
	second.SetRateLimits(limits)
	for _, set := range []string{ruleset.MapClientLimits4, ruleset.MapClientLimits6} {
		a, b := first.Ruleset().Sets[set], second.Ruleset().Sets[set]
		if tx := ruleset.Diff(ruleset.Ruleset{Sets: map[string]*ruleset.Set{set: a}}, ruleset.Ruleset{Sets: map[string]*ruleset.Set{set: b}}); !tx.Empty() {
			t.Errorf("%s differs:\n%s", set, tx)
		}
	}
	if a, b := chainNamesWithPrefix(first, podLimitChainPrefix), chainNamesWithPrefix(second, podLimitChainPrefix); !slices.Equal(a, b) || len(a) != 3 {
		t.Errorf("got the chains %v and %v, want the same three", a, b)
	}
	second.Commit()
	second.SetRateLimits(slices.Clone(limits))
	second.SetPodRateLimit(100)
	if tx := second.Commit(); !tx.Empty() {
		t.Errorf("setting the same limits again: want no transaction, got\n%s", tx)
	}
}
