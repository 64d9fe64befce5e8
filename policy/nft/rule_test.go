package nft

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// setSpecsByName returns the specs of a ruleset's sets.
func setSpecsByName(r ruleset.Ruleset) map[string]ruleset.SetSpec {
	specs := map[string]ruleset.SetSpec{}
	for name, s := range r.Sets {
		specs[name] = s.SetSpec
	}
	return specs
}

func TestRulesRoundTripThroughKernelExprs(t *testing.T) {
	r := fullRuleset()
	specs := setSpecsByName(r)
	for name, c := range r.Chains {
		for i, rule := range c.Rules {
			exprs, err := encodeExprs(rule, specs)
			if err != nil {
				t.Errorf("%s rule %d: %v", name, i, err)
				continue
			}
			if diff := cmp.Diff(rule, decodeRule(exprs, rule.Comment, specs)); diff != "" {
				t.Errorf("%s rule %d (-written +read):\n%s", name, i, diff)
			}
		}
	}
}

func TestUnknownExpressionSequencesDecodeAsForeignRule(t *testing.T) {
	specs := setSpecsByName(fullRuleset())
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	lookup := func(set string) expr.Any { return &expr.Lookup{SourceRegister: 1, SetName: set} }
	for name, in := range map[string][]expr.Any{
		"unknown expression":                  {nil, drop},
		"another register":                    {loadField(ruleset.InInterface, 2), compareExpr(ruleset.Equal, "kith-"), drop},
		"an unneeded family check":            {&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, compareExpr(ruleset.Equal, "\x02"), drop},
		"a set that is not there":             {loadField(ruleset.L4Proto, 1), lookup("nowhere"), drop},
		"a key of another type":               {loadField(ruleset.L4Proto, 1), lookup("opened"), drop},
		"a key without byte order conversion": {loadField(ruleset.Priority, 1), loadField(ruleset.L4Proto, 9), loadField(ruleset.DestinationPort, 10), lookup("in_1_range")},
		"no comparison":                       {loadField(ruleset.InInterface, 1)},
		"a comparison without a load":         {compareExpr(ruleset.Equal, "x")},
		"a truncated mask":                    {&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, maskExpr("x"), drop},
		"a name that is too long":             {loadField(ruleset.InInterface, 1), compareExpr(ruleset.Equal, strings.Repeat("x", 20)), drop},
		"a verdict that is unknown":           {&expr.Verdict{Kind: expr.VerdictQueue}},
		"a conntrack key without IP family":   {&expr.Ct{Key: expr.CtKeySRC, Register: 1}, lookup("subjects4"), drop},
	} {
		if got := decodeRule(in, "", specs); got.Comment != foreignRuleComment {
			t.Errorf("%s: read as %v", name, got)
		}
	}
}

func TestEncodingInvalidRulesFails(t *testing.T) {
	specs := setSpecsByName(fullRuleset())
	for want, e := range map[string]ruleset.Expr{
		`ip saddr @nowhere: there is no set nowhere`:                                         ruleset.Lookup{Fields: []ruleset.Field{ruleset.IPSource}, Set: "nowhere"},
		`ip saddr @self4: set self4 has 2 fields in its key, not 1`:                          ruleset.Lookup{Fields: []ruleset.Field{ruleset.IPSource}, Set: "self4"},
		`ip6 saddr @subjects4: field 1 of set subjects4 is of type ipv4_addr, not ipv6_addr`: ruleset.Lookup{Fields: []ruleset.Field{ruleset.IP6Source}, Set: "subjects4"},
		`icmp type 3: protocol 6 has no ICMP types`:                                          ruleset.ICMPType{Protocol: 6, Type: 3},
	} {
		_, err := encodeExprs(ruleset.Rule{Exprs: []ruleset.Expr{e}}, specs)
		if err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// encodeMessages returns the patched netlink messages that would write r to an empty kernel.
func encodeMessages(tb testing.TB, r ruleset.Ruleset) []netlink.Message {
	tb.Helper()
	var sent []netlink.Message
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithTestDial(func(batch []netlink.Message) ([]netlink.Message, error) {
		for _, m := range batch {
			patchMessage(m)
		}
		sent = append(sent, batch...)
		return nil, nil
	}))
	if err != nil {
		tb.Fatal(err)
	}
	kernel := &nftables.Table{Name: ruleset.Table, Family: nftables.TableFamilyINet}
	w := batchWriter{Table: &Table{conn: conn, nftTable: kernel, maxBatchBytes: defaultBatchBytes, setSpecs: setSpecsByName(r)}}
	if err := w.writeTransaction(tb.Context(), ruleset.Diff(ruleset.Ruleset{}, r)); err != nil {
		tb.Fatal(err)
	}
	return sent
}

// TestRulesRoundTripThroughNetlinkMessages checks that every rule parses back unchanged from the patched message that
// the library encoded.
func TestRulesRoundTripThroughNetlinkMessages(t *testing.T) {
	r := fullRuleset()
	got := map[string][]ruleset.Rule{}
	for _, m := range encodeMessages(t, r) {
		if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
			chain, rule := parseRule(m.Data[nfnetlink.HeaderLen:], setSpecsByName(r))
			got[chain] = append(got[chain], rule)
		}
	}
	for name, c := range r.Chains {
		if diff := cmp.Diff(c.Rules, got[name]); diff != "" {
			t.Errorf("%s (-written +read):\n%s", name, diff)
		}
	}
}

// FuzzParse checks that the parsers neither panic nor hang on arbitrary bytes.
func FuzzParse(f *testing.F) {
	r := fullRuleset()
	specs := setSpecsByName(r)
	for _, m := range encodeMessages(f, r) {
		f.Add(m.Data[nfnetlink.HeaderLen:])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		parseRule(b, specs)
		parseSet(b)
		parseChain(b)
		for _, s := range specs {
			mergeElements(s, parseElements(s, b))
		}
		for _, r := range splitMessages(b) {
			parseMessageError(r, 0)
		}
		parseComment(b)
		patchMessage(netlink.Message{Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWRULE}, Data: append(make([]byte, nfnetlink.HeaderLen), b...)})
	})
}
