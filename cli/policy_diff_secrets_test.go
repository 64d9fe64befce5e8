package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
)

func TestErrorsOutsidePoliciesShowNoValue(t *testing.T) {
	const secret = "73100482"
	pod := func(container string) string {
		return labObject("v1 Pod", "p", "containers: [{name: c, "+container+"}]")
	}
	data := func(kind, fields string) string {
		return "{apiVersion: v1, kind: " + kind + ", metadata: {name: kith}, " + fields + "}"
	}
	for _, text := range []string{
		pod("env: [{name: A, value: §}]"), pod("env: [{name: A, value: §.5}]"), pod("env: [{name: A, value: x,§}]"),
		pod("env: [{name: A, value: !!binary §}]"), pod("env: [{name: A, value: *§}]"), pod("env: [A=§]"), pod("env: A=§"),
		pod("args: [--pin, §]"), pod("command: login §"), pod("tty: x§"), pod("ports: [{containerPort: x§}]"),
		pod("resources: {limits: {cpu: x§}}"), pod("<<: x§"), pod("<<: [§]"), pod("image: §, image: x§"), pod("image: '§"),
		labObject("apps/v1 Deployment", "d", "template: {metadata: {annotations: {pin: §}}}"),
		labObject("batch/v1 CronJob", "j", "jobTemplate: x§"),
		labObject("example.org/v1 Pool", "p", "template: {spec: {containers: [{args: [§]}]}}"),
		labObject("v1 Namespace", "n, labels: {pin: '§!'}", ""), labObject("v1 Node", "n", "podCIDR: x§"),
		data("Pod", "status: {podIP: x§}"), data("Secret", "stringData: {pin: §, pin: x§}"), data("Secret", "stringData: {pin: *§}"),
		data("ConfigMap", "data: {pin: §, <<: §}"), data("ConfigMap", "data: {kith.yaml: 'a: *§'}"),
		data("ConfigMap", "data: {kith.yaml: 'a: [!!int x§]'}"), data("List", "items: x§"), data("List", "items: [x§]"),
		data("List", "items: ["+data("Pod", "spec: {hostname: §}")+"]"), "PASSWORD=§", "§", "[§]", "password: §",
		`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"hostname": §}}`,
	} {
		valid := writeShopPolicies(t, labPolicy("a", ""))
		invalid := writeShopPolicies(t, labPolicy("a", "")+"---\n"+strings.ReplaceAll(text, "§", secret)+"\n")
		live, err := manifest.Read(manifest.LiveSource(strings.NewReader(strings.ReplaceAll(text, "§", secret))))
		if got := fmt.Sprint(live.Notes, err); strings.Contains(got, secret) {
			t.Errorf("%s: from a cluster: got %s, want no value", text, got)
		}
		commands := []string{"lint -o sarif -f " + invalid, "diff " + valid + " " + invalid}
		for _, format := range []string{"text", "markdown", "json", "yaml"} {
			commands = append(commands, "lint -o "+format+" -f "+invalid, "diff -o "+format+" "+invalid+" "+valid)
		}
		for _, command := range commands {
			_, stdout, stderr := runKith(t, strings.Fields("policy "+command)...)
			if got := strings.NewReplacer(valid, "", invalid, "").Replace(stdout + stderr); strings.Contains(got, secret) {
				t.Errorf("%s: %s: got %s, want no value", text, command, got)
				break
			}
		}
	}
	checkOutput(t, "policy lint -f "+writeShopPolicies(t, pod("env: [{name: A, value: 1}]")), exitUsage, "env[0].value: is a number, want a string")
	checkOutput(t, "policy lint -f "+writeShopPolicies(t, labPolicy("a", "podSelector: {matchLabels: {a: 12}}")), exitUsage, "is the number 12")
}
