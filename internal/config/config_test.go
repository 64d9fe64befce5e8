package config

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

var cmpNetipByValue = cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{}, netip.AddrPort{})

const configWithEveryKey = `
logLevel: debug
underlay:
  family: ipv6
  interface: eth1|ens.*
  cidrs: [10.50.0.0/16]
  reaches: api-server
  mtu: 9000
wireguard:
  port: 4500
  implementation: userspace
  rotation: 1h
  presharedKeys: false
gossip:
  port: 4501
probe:
  port: 4502
announce:
  port: 4503
health:
  port: 4504
metrics:
  address: 192.0.2.1:4505
  pprof: true
policy:
  maxElements: 9000
  nameServers: ["2001:db8::53", 192.0.2.53, 192.0.2.53]
  offload: false
  directDigests: true
  tenantAudit: false
  reopenManagementAfter: 1h
  conntrackMarkMask: 0x00ff0000
holdSigningKeys: false
connections:
  newPerSecond: 500
  resetAfter: 2m
flows: {memoryMiB: "off", record: denied, events: false}
masquerade: false
nonMasqueradeCIDRs:
  - 198.51.100.0/24
  - 192.0.2.0/24
  - 2001:db8::/32
  - 192.0.2.0/24
cni:
  binDir: /usr/lib/cni
  confDir: /etc/cni/conf
encryptNodes: true
encryptPodsToNodes: false
bootProtection: false
honorForwardRules: false
nodeTraffic: {exemptPorts: [443], cidrs: [10.50.0.0/16], virtualIPs: [10.50.0.9/32]}
migration: {interfaces: [flannel.1], nodes: [n1, n2]}
stateDir: /data/kith
runDir: /run/other
`

func TestParseAppliesValuesOverDefaults(t *testing.T) {
	full := Config{
		LogLevel:    slog.LevelDebug,
		Underlay:    Underlay{Family: FamilyIPv6, Interface: "eth1|ens.*", CIDRs: []netip.Prefix{netip.MustParsePrefix("10.50.0.0/16")}, Reaches: ReachesAPIServer, MTU: 9000},
		WireGuard:   WireGuard{Port: 4500, Implementation: ImplementationUserspace, Rotation: time.Hour},
		Gossip:      Gossip{Port: 4501},
		Probe:       Probe{Port: 4502},
		Announce:    Announce{Port: 4503},
		Health:      Health{Port: 4504},
		Metrics:     Metrics{Address: netip.MustParseAddrPort("192.0.2.1:4505"), Pprof: true},
		Policy:      Policy{MaxElements: 9000, DirectDigests: true, IgnoreTenantAudit: true, ReopenManagementAfter: time.Hour, ConntrackMarkMask: 0x00ff0000, NameServers: []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53")}},
		Connections: Connections{NewPerSecond: 500, ResetAfter: 2 * time.Minute},
		Flows:       Flows{Record: RecordDenied, Export: ExportOff},
		Masquerade:  false,
		NonMasqueradeCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"),
			netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("2001:db8::/32")},
		CNI:          CNI{BinDir: "/usr/lib/cni", ConfDir: "/etc/cni/conf"},
		EncryptNodes: true,
		NodeTraffic:  NodeTraffic{ExemptPorts: []uint16{443}, CIDRs: []netip.Prefix{netip.MustParsePrefix("10.50.0.0/16")}, VirtualIPs: []netip.Prefix{netip.MustParsePrefix("10.50.0.9/32")}},
		Migration:    Migration{Interfaces: []string{"flannel.1"}, Nodes: []string{"n1", "n2"}},
		StateDir:     "/data/kith",
		RunDir:       "/run/other",
	}
	mtu := Default()
	mtu.Underlay.MTU = 1280
	annotated := Default()
	annotated.Policy.AnnotatedDigests = true
	tests := []struct {
		name, text string
		want       Config
	}{
		{"empty", "", Default()},
		{"only comments", "# nothing\n", Default()},
		{"only a document marker", "---\n", Default()},
		{"section without keys", "wireguard:\n", Default()},
		{"every key", configWithEveryKey, full},
		{"flow style", "underlay: {mtu: 1280}", mtu},
		{"quoted", `underlay: {"mtu": "1280"}`, mtu},
		{"auto", "underlay: {mtu: auto, interface: auto, reaches: auto, family: auto}", Default()},
		{"automatic digest mode", "policy: {directDigests: auto}", Default()},
		{"annotated digests", "policy: {directDigests: false}", annotated},
		{"empty list", "nonMasqueradeCIDRs: []", Default()},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := Parse("kith.yaml", []byte(tt.text))
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tt.want, got, cmpNetipByValue); diff != "" {
				t.Errorf("config (-want +got):\n%s", diff)
			}
		})
	}
}

func TestInvalidConfigErrorIncludesLineAndKey(t *testing.T) {
	tests := []struct {
		name, text string
		want       []string
	}{
		{"unknown key", "masquerade: true\nmaskerade: true\n",
			[]string{"kith.yaml:2: maskerade: unknown key: valid keys are announce, bootProtection, cni, connections, encryptNodes, encryptPodsToNodes, flows, gossip, health, holdSigningKeys, honorForwardRules, logLevel, masquerade, metrics, migration, nodeTraffic, nonMasqueradeCIDRs, podCIDRs, policy, probe, runDir, stateDir, underlay, wireguard"}},
		{"unknown key in a section", "wireguard:\n  prot: 1\n",
			[]string{"kith.yaml:2: wireguard.prot: unknown key: valid keys are implementation, port"}},
		{"key of another section", "wireguard:\n  port: 1\nport: 2\n", []string{"kith.yaml:3: port: unknown key"}},
		{"dotted key", "wireguard.port: 3\n", []string{"kith.yaml:1: wireguard.port: unknown key"}},
		{"duplicate key", "runDir: /a\n\nrunDir: /b\n", []string{"kith.yaml:3: runDir: is already set on line 1: keep one"}},
		{"several errors at once", "logLevel: loud\nwireguard:\n  port: 0\ngossip:\n  port: http\n", []string{
			`kith.yaml:1: logLevel: "loud" is not valid: use one of debug, info, warn, error`,
			`kith.yaml:3: wireguard.port: "0" is not valid: use a port from 1 to 65534; the next port is also used`,
			`kith.yaml:5: gossip.port: "http" is not valid`}},
		{"port too large", "gossip:\n  port: 65536\n", []string{`kith.yaml:2: gossip.port: "65536"`}},
		{"element limit too small", "policy: {maxElements: 8191}", []string{`kith.yaml:1: policy.maxElements: "8191" is not valid: use a number from 8192 to 1048576`}},
		{"reset without a delay", "connections: {resetAfter: 0s}", []string{`kith.yaml:1: connections.resetAfter: "0s" is not valid: use off, or a duration from 1s to 1h`}},
		{"rate too small", "connections: {newPerSecond: 0}", []string{`kith.yaml:1: connections.newPerSecond: "0" is not valid: use off, or a number from 10 to 1000000`}},
		{"export without records", "flows: {memoryMiB: off, export: denied}", []string{"kith.yaml:1: flows.export: has no records to export, because flows.memoryMiB is off"}},
		{"export of unrecorded flows", "flows: {record: denied, export: all}", []string{"kith.yaml:1: flows.export: is all, but flows.record is denied"}},
		{"too little memory", "flows: {memoryMiB: 3}", []string{`kith.yaml:1: flows.memoryMiB: "3" is not valid: use off, or a number from 8 to 1024`}},
		{"DNS server given by name", "policy: {nameServers: [dns.example]}", []string{`kith.yaml:1: policy.nameServers: "dns.example" is not valid: use a list of addresses such as [192.0.2.53, 2001:db8::53]`}},
		{"DNS server not in a list", "policy: {nameServers: 192.0.2.53}", []string{"kith.yaml:1: policy.nameServers: is the single value"}},
		{"same port", "gossip:\n  port: 51820\n", []string{"kith.yaml:2: gossip.port: is the same as wireguard.port: both use UDP"}},
		{"same port for probes", "probe: {port: 7950}", []string{"kith.yaml:1: probe.port: is the same as gossip.port: both use UDP"}},
		{"same port for probes and WireGuard", "wireguard: {port: 7947}", []string{"kith.yaml:1: wireguard.port: is the same as probe.port"}},
		{"same port for announcements", "announce: {port: 7947}", []string{"kith.yaml:1: announce.port: is the same as probe.port: both use UDP"}},
		{"port conflict reported on wireguard.port", "\nwireguard: {port: 7950}", []string{"kith.yaml:2: wireguard.port: is the same as gossip.port"}},
		{"a port without an address", "metrics: {address: 7951}", []string{`kith.yaml:1: metrics.address: "7951" is not valid: use off, or an address and a port, such as 0.0.0.0:7951`}},
		{"metrics at the port for probes", "metrics: {address: '0.0.0.0:7949'}", []string{"kith.yaml:1: metrics.address: is the same as health.port: both use TCP"}},
		{"same directory", "stateDir: /run/kith", []string{"kith.yaml:1: stateDir: is the same as runDir"}},
		{"same CNI directory", "cni: {binDir: /etc/cni/net.d}", []string{"kith.yaml:1: cni.binDir: is the same as cni.confDir"}},
		{"boolean", "masquerade: yes\n", []string{`kith.yaml:1: masquerade: "yes" is not valid: use true or false`}},
		{"mtu too small", "underlay:\n  mtu: 1279\n", []string{`kith.yaml:2: underlay.mtu: "1279" is not valid: use auto, or a number from 1280`}},
		{"family", "underlay:\n  family: inet\n", []string{"use one of auto, ipv4, ipv6"}},
		{"invalid regular expression", "underlay: {interface: 'eth['}", []string{`kith.yaml:1: underlay.interface: "eth[" is not valid: use auto, the name of an interface, or a regular expression`}},
		{"host name in underlay.reaches", "underlay: {reaches: gateway}", []string{`kith.yaml:1: underlay.reaches: "gateway" is not valid: use auto, api-server, or an address`}},
		{"CIDR without a prefix length", "underlay: {cidrs: [10.50.0.0]}", []string{`kith.yaml:1: underlay.cidrs: "10.50.0.0" is not valid`}},
		{"Kith interface as underlay", "underlay: {interface: kith0}", []string{"underlay.interface"}},
		{"CIDR", "nonMasqueradeCIDRs:\n- 10.0.0.0/8\n- 10.0.0.0\n", []string{`kith.yaml:3: nonMasqueradeCIDRs: "10.0.0.0" is not valid: use a list of CIDRs`}},
		{"CIDR bits", "nonMasqueradeCIDRs:\n- 10.1.0.0/8\n", []string{"kith.yaml:2: nonMasqueradeCIDRs: 10.1.0.0/8 has host bits set: use 10.0.0.0/8"}},
		{"no list", "nonMasqueradeCIDRs: 10.0.0.0/8\n", []string{`is the single value "10.0.0.0/8": use a list`}},
		{"relative directory", "stateDir: var/lib/kith", []string{"kith.yaml:1: stateDir"}},
		{"directory with dot-dot", "cni:\n  binDir: /opt/../bin\n", []string{"kith.yaml:2: cni.binDir"}},
		{"runDir too long", "runDir: /" + strings.Repeat("a", 90), []string{"at most 80 bytes"}},
		{"no value", "logLevel:\n", []string{"kith.yaml:1: logLevel: has no value"}},
		{"list for a value", "logLevel: [info]\n", []string{"kith.yaml:1: logLevel: is a list: use one of"}},
		{"value for a section", "wireguard: 51820\n", []string{`kith.yaml:1: wireguard: is the single value "51820": use a mapping with the keys implementation, port`}},
		{"exempt port", "nodeTraffic:\n  exemptPorts: [22, ssh]\n", []string{`kith.yaml:2: nodeTraffic.exemptPorts: "ssh" is not valid: use a port`}},
		{"too many exempt ports", "nodeTraffic: {exemptPorts: [" + strings.Repeat("1, ", 33) + "]}", []string{"has 33 entries: use a list of at most 32"}},
		{"Kith interface in migration", "migration: {interfaces: [kith0]}", []string{`migration.interfaces: "kith0" is not valid`}},
		{"nodes without interfaces", "migration: {nodes: [n1]}", []string{"migration.nodes: has no effect without migration.interfaces"}},
		{"list for the file", "- a\n", []string{"kith.yaml:1: is a list: use a mapping with the keys announce, bootProtection, cni, connections, encryptNodes, encryptPodsToNodes, flows, gossip"}},
		{"alias", "stateDir: &d /a\nrunDir: *d\n", []string{"kith.yaml:1: stateDir: uses an anchor", "kith.yaml:2: runDir: uses an anchor or alias"}},
		{"not YAML", "logLevel: info\n\tmasquerade: true\n", []string{"kith.yaml:2: ", "invalid YAML"}},
		{"two documents", "logLevel: info\n---\nlogLevel: info\n", []string{"kith.yaml:2: a second document begins here"}},
		{"too large", strings.Repeat("#", maxFileBytes+1), []string{"kith.yaml:1: the file has 65537 bytes"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("kith.yaml", []byte(tt.text))
			if err == nil {
				t.Fatal("no error")
			}
			for _, want := range tt.want {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("error:\n%v\nlacks:\n%s", err, want)
				}
			}
		})
	}
}

func TestLoadParsesFileAndReportsMissingFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kith.yaml")
	if _, err := Load(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("missing file: got %v, want ErrNotExist", err)
	}
	if err := os.WriteFile(path, []byte("gossip: {port: 1}"), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := Load(path)
	if err != nil || got.Gossip.Port != 1 {
		t.Errorf("got %+v and error %v, want gossip port 1", got, err)
	}
}

func TestBooleansAcceptYAMLCapitalizations(t *testing.T) {
	for text, want := range map[string]bool{"true": true, "True": true, "TRUE": true, "false": false, "False": false, "FALSE": false} {
		got, err := Parse("kith.yaml", []byte("masquerade: "+text))
		if err != nil || got.Masquerade != want {
			t.Errorf("%s: got %t and error %v, want %t", text, got.Masquerade, err, want)
		}
	}
}

func TestOversizedFileIsRejectedWithoutBeingReadInFull(t *testing.T) {
	sparse := filepath.Join(t.TempDir(), "big.yaml")
	if err := errors.Join(os.WriteFile(sparse, nil, 0o600), os.Truncate(sparse, 4<<30)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		sparse:      "big.yaml:1: the file has 4294967296 bytes: the limit is 65536 bytes",
		"/dev/zero": "zero:1: the file has more than 65536 bytes: the limit is 65536 bytes",
	} {
		if _, err := Load(path); err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// TestKeysOfEarlierReleasesStillParse loads one file per release, which has all of that release's keys with their
// defaults. 6f7a5da8 has the keys of 46d732a5, and 639240e9 and 1150133e have the keys of 0dbba369.
func TestKeysOfEarlierReleasesStillParse(t *testing.T) {
	for _, release := range []string{"81b3b15", "75ce8d8", "c242c0ec", "e1667523", "46d732a5", "0dbba369", "426e4e5e"} {
		if _, err := Load("testdata/" + release + ".yaml"); err != nil {
			t.Error(err)
		}
	}
}

// FuzzParse checks that Parse terminates on any input, and that every error has a line, a problem and a fix.
func FuzzParse(f *testing.F) {
	for _, s := range []string{"", configWithEveryKey, "a: [", "? [a]\n: b", "x: &a [*a]", "---\n---\n", "%YAML 9\n---\n", "\xff\xfe", "<<: {a: b}"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		_, err := Parse("f", data)
		if err == nil {
			return
		}
		all := []error{err}
		if joined, ok := err.(interface{ Unwrap() []error }); ok {
			all = joined.Unwrap()
		}
		for _, one := range all {
			var e *Error
			if !errors.As(one, &e) {
				t.Fatalf("got %T, want *Error: %v", one, one)
			}
			if e.Line < 1 || e.Problem == "" || e.Fix == "" {
				t.Errorf("got %+v, want a line, a problem and a fix", e)
			}
		}
	})
}

// TestHelmConfigFileMatchesDefaultsAndContainsEveryKey checks the kith.yaml that the Helm chart installs, both as
// shipped and with its commented-out keys enabled.
func TestHelmConfigFileMatchesDefaultsAndContainsEveryKey(t *testing.T) {
	const path = "../../deploy/helm/kith/files/kith.yaml"
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	active := regexp.MustCompile(`(?m)^( *)#([a-zA-Z])`).ReplaceAllString(string(text), "$1$2")
	for name, text := range map[string]string{"as shipped": string(text), "with every key active": active} {
		got, err := Parse("kith.yaml", []byte(text))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if diff := cmp.Diff(Default(), got, cmpNetipByValue, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s (-default +got):\n%s", name, diff)
		}
	}
	root, err := parseSingleDocument(path, []byte(active))
	if err != nil {
		t.Fatal(err)
	}
	config := Default()
	p := &parser{config: config, decoders: config.decoders(), keyLines: map[string]int{}}
	p.parseSection("", root)
	for name := range p.decoders {
		if p.keyLines[name] == 0 {
			t.Errorf("%s does not document %s", path, name)
		}
	}
}
