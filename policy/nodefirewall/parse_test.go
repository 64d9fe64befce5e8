package nodefirewall_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/json"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

var testTime = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func allows(port uint16, objects ...nodefirewall.NodeFirewall) bool {
	to := netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port)
	c := nodefirewall.Connection{Client: netip.MustParseAddr("192.0.2.9"), Protocol: identity.TCP, Dialed: to, Server: to}
	return nodefirewall.Enforced(nodefirewall.Select(objects, nil), firewalltest.Network(), testTime).Decide(c).Allowed
}

func TestInvalidRuleAllowsNothingAndNamesItsField(t *testing.T) {
	for rule, want := range map[string]string{
		"{}": "spec.ingress[0]: must be a mapping",
		"7":  "spec.ingress[0]: must be a mapping",
		"{form: [10.0.0.0/8], ports: [{port: 80}]}":    `unknown field "form"`,
		"{from: [], ports: [{port: 80}]}":              "[0].from: must be a list",
		"{from: null, ports: [{port: 80}]}":            "[0].from: must be a list",
		"{from: [192.0.2.0/24], ports: []}":            "[0].ports: must be a list",
		"{from: [192.0.2.0/24, 192.0.2.9]}":            `from[1]: "192.0.2.9" is not a CIDR`,
		"{from: [192.0.2.9/24]}":                       "use 192.0.2.0/24, or 192.0.2.9/32",
		`{from: ["::ffff:192.0.2.0/120"]}`:             "is not a CIDR",
		"{ports: [80]}":                                "ports[0]: must be a mapping",
		"{ports: [{port: 65616}]}":                     "ports[0].port: must be a number",
		"{ports: [{port: 80, endPort: 79}]}":           "endPort: must be a number from 80",
		"{ports: [{port: 80}, {port: http}]}":          "ports[1].port: must be a number",
		"{ports: [{port: 80, protocol: {name: TCP}}]}": "use TCP, UDP or SCTP",
	} {
		o := firewalltest.NodeFirewall(t, "a", "ingress: ["+rule+", {ports: [{port: 443}]}]")
		if got := o.ErrorSummary(); !strings.Contains(got, want) || allows(80, o) || !allows(443, o) {
			t.Errorf("%s: got %q and the rules %v, want %q and only the second rule", rule, got, o.Rules, want)
		}
	}
}

func TestRulesBeyondALimitOrWithAnInvalidSelectorAllowNothing(t *testing.T) {
	const last = "{from: [192.0.2.0/24]}]"
	for name, spec := range map[string]string{
		"rules":    "ingress: [" + strings.Repeat("{ports: [{port: 1}]}, ", nodefirewall.MaxRules) + last,
		"CIDRs":    "ingress: [{from: [" + strings.Repeat("10.0.0.0/8, ", nodefirewall.MaxCIDRs) + "]}, " + last,
		"selector": "nodeSelector: {role: edge}, ingress: [" + last,
	} {
		if o := firewalltest.NodeFirewall(t, "a", spec); len(o.Errors) != 1 || allows(80, o) || !allows(22, o) {
			t.Errorf("%s: got the errors %v, want one, and only the management ports open", name, o.Errors)
		}
	}
}

func TestManagementPortsCloseOnlyWhenConfirmed(t *testing.T) {
	const spec = "management: {from: [10.0.0.0/8, 172.16.0.0/12]}"
	// The digest is stored in users' repositories, so it is a literal here.
	const confirmation, until = "management-confirmed=0e8bdb8005c8b511", "enforce-until=2026-01-01T00:05:00Z"
	object := func(spec string, annotations ...string) []nodefirewall.NodeFirewall {
		return []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "a", spec, annotations...)}
	}
	for name, tt := range map[string]struct {
		objects  []nodefirewall.NodeFirewall
		wantOpen bool
	}{
		"unconfirmed":             {object(spec), true},
		"confirmed":               {object(spec, confirmation), false},
		"reordered, with a rule":  {object("ingress: [{ports: [{port: 80}]}], management: {from: [172.16.0.0/12, 10.0.0.0/8]}", confirmation), false},
		"another list":            {object("management: {from: [10.0.0.0/8]}", confirmation), true},
		"another selector":        {object("nodeSelector: {matchExpressions: [{key: a, operator: DoesNotExist}]}, "+spec, confirmation), true},
		"trial":                   {object(spec, "trial=lapses", until), false},
		"trial without an end":    {object(spec, "trial=lapses"), true},
		"trial with a bad end":    {object(spec, "trial=lapses", "enforce-until=soon"), true},
		"window without a trial":  {object(spec, until), true},
		"invalid trial":           {object("management: {from: [10.0.0.1/8]}", "trial=lapses", until), true},
		"beside an unconfirmed":   {append(object(spec, confirmation), object(spec)...), false},
		"beside a lost list":      {append(object(spec, confirmation), object(spec, "management-confirmed=stale")...), true},
		"beside an audited list":  {append(object(spec, confirmation), object(spec, "mode=audit")...), false},
		"beside one with no list": {append(object(spec, confirmation), object("")...), false},
	} {
		if got := allows(22, tt.objects...); got != tt.wantOpen {
			t.Errorf("%s: got open %t with the digest %s, want %t", name, got, tt.objects[0].Management.Digest, tt.wantOpen)
		}
	}
}

func TestNullListThatKubectlDroppedStillInvalidatesItsRule(t *testing.T) {
	versions := map[string]bool{}
	for applied, wantOpen := range map[string]bool{`"from":null,"ports":[{"port":80}]`: false, `"ports":[{"port":80}]`: true, `"from":null,"ports":[{"port":81}]`: true} {
		var u unstructured.Unstructured
		if err := json.Unmarshal([]byte(`{"spec":{"nodeSelector":{},"ingress":[{"ports":[{"port":80}]}]}}`), &u.Object); err != nil {
			t.Fatal(err)
		}
		u.SetAnnotations(map[string]string{nodefirewall.LastAppliedAnnotation: `{"spec":{"ingress":[{` + applied + `}]}}`})
		o := nodefirewall.Parse(&u)
		if versions[nodefirewall.Version([]nodefirewall.NodeFirewall{o})] = true; allows(80, o) != wantOpen {
			t.Errorf("%s: got the rules %v, want open %t", applied, o.Rules, wantOpen)
		}
	}
	if len(versions) != 2 {
		t.Errorf("got %d versions, want one for each verdict, although the generation is the same", len(versions))
	}
}

func FuzzParse(f *testing.F) {
	f.Add(`{"spec":{"nodeSelector":{"matchLabels":{"a":"b"}},"ingress":[{"from":["::/0"],"ports":[{"port":1,"endPort":65535,"protocol":"UDP"}]}],"management":{"from":["10.0.0.0/8"],"ports":[2222]}}}`)
	f.Add(`{"metadata":{"annotations":{"kith.network/enforce-from":"2027-01-01T00:00:00Z"}},"spec":{"nodeSelector":{"matchExpressions":[{"key":"a","operator":"In","values":[1]}]},"ingress":[null]}}`)
	f.Add(`{"metadata":{"annotations":{"kith.network/management-confirmed":"0e8bdb8005c8b511","kith.network/management-confirmed-list":"{\"from\":[\"10.0.0.0/8\",\"172.16.0.0/12\"],\"nodeSelector\":\"\"}"}},"spec":{"nodeSelector":{},"management":{"from":["::/1"]}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		nodefirewall.ParseLoggedKey(text)
		var u unstructured.Unstructured
		if json.Unmarshal([]byte(text), &u.Object) != nil {
			return
		}
		table := nodefirewall.Compile(nodefirewall.Input{Firewalls: []nodefirewall.NodeFirewall{nodefirewall.Parse(&u)}, Network: firewalltest.Network(), Now: testTime})
		etcd := netip.MustParseAddrPort("192.0.2.1:2379")
		if ok, err := nodefirewall.Simulate(compiletest.MemoryTable(table), nodefirewall.Connection{Client: etcd.Addr().Next(), Protocol: identity.TCP, Dialed: etcd, Server: etcd}, testTime); !ok || err != nil {
			t.Errorf("got another node accepted: %t (%v), want true", ok, err)
		}
	})
}
