package manifest

import (
	"strings"
	"testing"
)

func TestEmbeddedPoliciesAreOmissions(t *testing.T) {
	const object, firewall = "apiVersion: example.com/v1\nkind: Wrapper\nmetadata: {name: a}\n", "{apiVersion: kith.network/v1alpha1, kind: NodeFirewall"
	const lastApplied = `kubectl.kubernetes.io/last-applied-configuration: '{"names":{"kind":"NodeFirewall"}}'`
	for text, want := range map[string]bool{
		object + "objects: [" + firewall + "}]":              true,
		object + "data:\n  a: |\n    kind: NetworkPolicy\n":  true,
		"extraObjects: [" + firewall + "}]":                  true,
		object + "owners: [" + firewall + ", uid: a}]":       false,
		object + "spec: {names: {kind: NodeFirewall}}":       false,
		object + `a: '{"kind":"NetworkPolicy"}'`:             true,
		object + `a: "{\n\t\"kind\" : \"NodeFirewall\"}"`:    true,
		object + `a: '{"b":"{\"kind\":\"NetworkPolicy\"}"}'`: true,
		object + "a: '" + firewall + "}'":                    true,
		object + "base64: a2luZDogTmV0d29ya1BvbGljeQ==":      true,
		object + lastApplied:                                 false,
	} {
		dir := t.TempDir()
		writeFile(t, dir+"/a.yaml", text)
		found, err := Read(Source{Paths: []string{dir}})
		if got := strings.Contains(strings.Join(found.Omissions, ""), "policies inside"); err != nil || got != want {
			t.Errorf("%s: got %q and error %v, want an omission: %t", text, found.Omissions, err, want)
		}
	}
}
