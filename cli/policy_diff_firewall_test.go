package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// firewallDir returns a directory with one object of Kith's API group.
func firewallDir(t *testing.T, fields string) string {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "web.yaml"), []byte("apiVersion: kith.network/v1alpha1\n"+fields), 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestDiffShowsAddedAndRemovedConfirmation(t *testing.T) {
	const object = "kind: NodeFirewall\nspec: {nodeSelector: {}, management: {from: [10.0.0.0/8, 172.16.0.0/12]}}\nmetadata:\n  name: web\n"
	plain, confirmed := firewallDir(t, object), firewallDir(t, object+"  annotations: {kith.network/management-confirmed: 0e8bdb8005c8b511}")
	for sign, dirs := range map[string][2]string{"+": {confirmed, plain}, "-": {plain, confirmed}} {
		if code, out, _ := runKith(t, "policy", "diff", dirs[0], dirs[1]); code != exitDifferent || !strings.Contains(out, sign+" from every outside host except") {
			t.Errorf("got code %d, want a change with %s:\n%s", code, sign, out)
		}
	}
}

func TestDiffComparesNodeFirewalls(t *testing.T) {
	write := func(spec string) string {
		return firewallDir(t, "kind: NodeFirewall\nmetadata: {name: web}\nspec:\n  "+strings.ReplaceAll(spec, "; ", "\n  "))
	}
	const web = "ingress: [{ports: [{port: 80}, {port: 81}]}]"
	for _, tt := range []struct {
		spec string
		code int
		want string
	}{
		{"nodeSelector: {}; ingress: [{ports: [{port: 80, endPort: 81}]}]", exitReady, "Nothing changes"},
		{"nodeSelector: {}; ingress: [{from: [10.0.0.0/8], ports: [{port: 80, endPort: 81}]}]", exitDifferent, "- from every outside host except 10.0.0.0/8: 80-81/TCP"},
		{"nodeSelector: {matchLabels: {role: edge}}; " + web, exitDifferent, "all nodes except those with role=edge\n  + from every outside host: all ports but 22/TCP, 80-81/TCP"},
		{"nodeSelector: {}; management: {from: [10.0.0.0/8]}; " + web, exitDifferent, "except 10.0.0.0/8: 22/TCP, 6443/TCP, 9345/TCP"},
		{"nodeSelector: {}; ingress:; - from: [10.0.0.1/8]", exitUsage, "web.yaml:7: NodeFirewall web: spec.ingress[0].from[0]: 10.0.0.1/8 has host bits"},
		{"nodeSelector: {; " + web, exitUsage, "web.yaml"},
	} {
		if code, out, errs := runKith(t, "policy", "diff", write("nodeSelector: {}; "+web), write(tt.spec)); code != tt.code || !strings.Contains(out+errs, tt.want) {
			t.Errorf("%s: got code %d, want %d and %q:\n%s%s", tt.spec, code, tt.code, tt.want, out, errs)
		}
	}
}

func TestDiffNamesTheIPFamilyOfARule(t *testing.T) {
	write := func(peers string) string {
		return firewallDir(t, "kind: NodeFirewall\nmetadata: {name: web}\nspec: {nodeSelector: {}, ingress: [{"+peers+", ports: [{port: 80}]}]}")
	}
	for _, tt := range []struct{ before, after, want string }{
		{"from: [0.0.0.0/0]", "from: [10.0.0.0/8]", "- from every outside IPv4 host except 10.0.0.0/8: 80/TCP"},
		{"from: ['::/0']", "from: ['2001:db8::/32']", "- from every outside IPv6 host except 2001:db8::/32: 80/TCP"},
		{"from: [10.0.0.0/8]", "from: [10.0.0.0/8], to: [192.0.2.1/32]", "- from 10.0.0.0/8: 80/TCP at every IPv4 address except 192.0.2.1/32\n"},
	} {
		if code, out, errs := runKith(t, "policy", "diff", write(tt.before), write(tt.after)); code != exitDifferent || !strings.Contains(out, tt.want) {
			t.Errorf("%s: got code %d, want %d and %q:\n%s%s", tt.after, code, exitDifferent, tt.want, out, errs)
		}
	}
}

func TestDiffRejectsMistypedNodeFirewallKind(t *testing.T) {
	dir := firewallDir(t, "kind: NodeFirewal\nmetadata: {name: web}")
	if code, _, errs := runKith(t, "policy", "diff", dir, dir); code != exitUsage || !strings.Contains(errs, "NodeFirewal is not supported") {
		t.Errorf("got code %d and %q, want an error that names the kind", code, errs)
	}
}
