package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDiffComparesNodeFirewalls(t *testing.T) {
	write := func(spec string) string {
		dir := t.TempDir()
		text := "apiVersion: kith.network/v1alpha1\nkind: NodeFirewall\nmetadata: {name: web}\nspec:\n  " + strings.ReplaceAll(spec, "; ", "\n  ")
		if err := os.WriteFile(filepath.Join(dir, "web.yaml"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return dir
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

func TestDiffRejectsMistypedNodeFirewallKind(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "web.yaml"), []byte("apiVersion: kith.network/v1alpha1\nkind: NodeFirewal\nmetadata: {name: web}"), 0o644); err != nil {
		t.Fatal(err)
	}
	if code, _, errs := runKith(t, "policy", "diff", dir, dir); code != exitUsage || !strings.Contains(errs, "NodeFirewal is not supported") {
		t.Errorf("got code %d and %q, want an error that names the kind", code, errs)
	}
}
