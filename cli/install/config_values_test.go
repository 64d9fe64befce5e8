package install

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// FuzzValuesMeanTheSameToTheAgent checks that the CLI stores every file that the agent accepts with the same meaning.
func FuzzValuesMeanTheSameToTheAgent(f *testing.F) {
	for _, file := range []string{
		"gossip:\n  port: 07000", "underlay:\n  interface: 1.10", "logLevel: debug\nunderlay:\n  # mtu: 1400", "encryptNodes: True",
		"underlay: {interface: 'null'}", "underlay: {interface: \"a\\nb\"}", "policy: {conntrackMarkMask: 0x00f00000}", "podCIDRs: ['fd00::/56']",
		"nodeTraffic: {exemptPorts: [022, 6443]}", "wireguard: {rotation: off}", "nodeTraffic: {exemptPorts: []}", "metrics: {address: '[::]:7951'}", "",
	} {
		f.Add(file)
	}
	f.Fuzz(func(t *testing.T, file string) {
		if _, err := ParseValues(file); err != nil {
			return
		}
		want, err := config.Parse("kith.yaml", []byte(file))
		if err != nil || strings.Contains(file, "migration") {
			return
		}
		stored, err := CheckConfig("kith.yaml", []byte(file))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := config.Parse("kith.yaml", []byte(stored)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q is stored as %q: got %+v and error %v, want %+v", file, stored, got, err, want)
		}
	})
}

func TestDefaultsMatchAgent(t *testing.T) {
	defaults := Defaults()
	got, err := config.Parse("kith.yaml", []byte(defaults.String()))
	if want := config.Default(); err != nil || fmt.Sprint(got) != fmt.Sprint(want) || len(defaults) < 30 {
		t.Errorf("got %d keys, %+v and error %v, want %+v", len(defaults), got, err, want)
	}
}

func TestPrintedValuesMeanTheSameInHelmValues(t *testing.T) {
	var got map[string]any
	values := Values{"a": "off", "b": "07000", "c": "1.10", "d": "0xfe000000", "e": "true", "f": "7000"}
	want := map[string]any{"a": "off", "b": "07000", "c": "1.10", "d": "0xfe000000", "e": true, "f": 7000.0}
	if err := yaml.Unmarshal([]byte(values.String()), &got); err != nil || !cmp.Equal(got, want) {
		t.Errorf("got %v and error %v, want %v", got, err, want)
	}
}

func TestSetParsesListsAndRejectsInvalidInput(t *testing.T) {
	for arg, want := range map[string]string{
		"podCIDRs=10.0.0.0/8,fd00::/56":        "podCIDRs: [10.0.0.0/8, ",
		"podCIDRs=[10.0.0.0/8]":                "podCIDRs: [10.0.0.0/8]",
		"nonMasqueradeCIDRs=[::/0]":            "nonMasqueradeCIDRs: ['::/0']",
		`podCIDRs=["10.0.0.0/8", 'fd00::/56']`: "podCIDRs: [10.0.0.0/8, 'fd00::/56']",
		"policy.nameServers=[fd00::, fd01::]":  `nameServers: ["fd00::", "fd01::"]`,
		"podCIDRs=[]":                          "podCIDRs: []",
		"podCIDRs=[[10.0.0.0/8]]":              "is not valid",
		"podCIDRs=":                            "podCIDRs: []",
		"podCIDRs=[a":                          "is not a list",
		"wireguard.port=52000":                 "wireguard:\n  port: 52000",
		"wireguard.port=x":                     `wireguard.port: "x" is not valid`,
		"gossip.port=51820":                    "both use UDP",
		"encryptnodes=true":                    "did you mean encryptNodes?",
		"migration.nodes=a":                    "unknown key",
		"logLevel=":                            `logLevel: "" is not valid`,
		"logLevel=a\nencryptNodes: x":          "is not valid",
	} {
		values := Values{}
		key, text, _ := strings.Cut(arg, "=")
		err := values.Set(key, text)
		if err == nil {
			err = values.Check()
		}
		got := values.String()
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %q, want %q", arg, got, want)
		}
	}
}

func TestOnlyOmittedProtectedKeysAreRefused(t *testing.T) {
	for _, tt := range []struct {
		from, to, wantChanges string
		wantRefused           bool
	}{
		{"encryptNodes: true", "logLevel: debug", "[encryptNodes: true -> false (default) logLevel: info (default) -> debug]", true},
		{"encryptNodes: true", "encryptNodes: false", "[encryptNodes: true -> false]", false},
		{"encryptNodes: false", "", "[]", false},
		{"logLevel: debug", "", "[logLevel: debug -> info (default)]", false},
		{"cni: {binDir: /a}", "cni: {confDir: /etc/cni/net.d}", "[cni.binDir: /a -> /opt/cni/bin (default)]", true},
		{"cni: {typo: /a}", "", "[cni.typo: /a -> not set]", false},
	} {
		changes := Changes(tt.from, tt.to)
		if err := CheckOmittedKeys("kith.yaml", changes); fmt.Sprint(changes) != tt.wantChanges || (err != nil) != tt.wantRefused {
			t.Errorf("%q to %q: got %v and error %v, want %s and refused=%t", tt.from, tt.to, changes, err, tt.wantChanges, tt.wantRefused)
		}
	}
}

// TestEachSectionIsClassified fails for a new top-level key until it is either protected or listed here as harmless to
// omit.
func TestEachSectionIsClassified(t *testing.T) {
	harmless := strings.Fields("announce bootProtection encryptPodsToNodes flows gossip health holdSigningKeys honorForwardRules logLevel masquerade metrics nonMasqueradeCIDRs policy probe wireguard")
	for key := range maps.Keys(Defaults()) {
		section, _, _ := strings.Cut(key, ".")
		if isHarmless := slices.Contains(harmless, section) && key != "policy.tenantAudit"; configvalues.IsProtected(key) == isHarmless {
			t.Errorf("%s: got protected=%t, want it either protected or listed as harmless", key, configvalues.IsProtected(key))
		}
	}
}

func TestUndoArgumentsRestoreThePreviousValues(t *testing.T) {
	got := UndoArguments(Changes("podCIDRs: [10.0.0.0/8, 11.0.0.0/8]", "gossip: {port: 7000}"))
	if want := "gossip.port=7950 'podCIDRs=[10.0.0.0/8, 11.0.0.0/8]'"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestChangedStateDirIsRefusedOnlyWithAgents(t *testing.T) {
	for _, tt := range []struct {
		mounted, config string
		wantRefused     bool
	}{{"", "stateDir: /a", false}, {"/a", "stateDir: /a", false}, {"/a", "", true}, {"/var/lib/kith", "stateDir: /a", true}, {"/var/lib/kith", "", false}} {
		if err := (Installation{stateDir: tt.mounted}).CheckStateDirKept(tt.config); (err != nil) != tt.wantRefused {
			t.Errorf("%+v: got error %v", tt, err)
		}
	}
}

func TestBooleansHaveOneSpelling(t *testing.T) {
	const want = "encryptNodes: true\npolicy:\n  tenantAudit: false\nunderlay:\n  interface: \"True\"\n"
	got, err := CheckConfig("kith.yaml", []byte("{encryptNodes: True, policy: {tenantAudit: 'FALSE'}, underlay: {interface: True}}"))
	if err != nil || got != want {
		t.Errorf("got %q and error %v, want %q", got, err, want)
	}
	values := Values{}
	if err := values.Set("bootProtection", "TRUE"); err != nil || values["bootProtection"] != "true" {
		t.Errorf("got %q and error %v from Set, want true", values["bootProtection"], err)
	}
	if changes := Changes("encryptNodes: True\nbootProtection: True", "encryptNodes: true"); len(changes) > 0 {
		t.Errorf("got the changes %v, want none", changes)
	}
	records := []string{"encryptNodes: False", "encryptNodes: False", "encryptNodes: true"}
	if got := mergeRecords(records); got != "encryptNodes: true\n" {
		t.Errorf("got %q from the records %q, want the protective value", got, records)
	}
}
