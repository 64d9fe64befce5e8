package cli

import (
	"strings"
	"testing"
)

func TestDiffKeepsItsExitCodeIfNoPlaceholderChanges(t *testing.T) {
	closed := labPolicy("closed", selectsStore)
	service := func(run, ports string) string {
		return labDeployment("store", run, "1", "80") + labObject("v1 Service", "s", "selector: {run: "+run+"}, ports: ["+ports+"]")
	}
	for _, text := range []string{
		service("$APP", "{port: 80}«→, {port: 90}»"),
		service("$APP", "{port: 80«→, protocol: TCP»}"),
		service("store", "{port: $PORT, targetPort: «80→81»}"),
		labObject("v1 Namespace", "lab, annotations: {kith.network/mode: $MODE}", "") + labPolicy("«a→b»", selectsStore),
		labPolicy("a, annotations: {kith.network/mode: $MODE}", selectsStore) + "«" + labPolicy("b", selectsStore) + "→»",
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", closed+text), exitReady, "Not compared: a change to", "which has a placeholder")
	}
}

func TestDiffIgnoresThePlaceholdersOfARemovedWorkload(t *testing.T) {
	text := labPolicy("closed", selectsStore) + "«" + labDeployment("a", "$APP", "1", "80") + "→»"
	checkOutput(t, diffOfEdit(t, "a.yaml", text), exitReady, "removed from the pod network", "!placeholder in")
}

func TestDiffComparesARepairOfAFieldThatNoSubstitutionMakesValid(t *testing.T) {
	for container, code := range map[string]int{
		"command: «echo $HOME→[echo, $HOME]»": exitDifferent,
		"env: [«A=$B→{name: A, value: $B}»]":  exitDifferent,
		"command: «$COMMAND→[echo]»":          exitUsage,
	} {
		text := labPolicy("closed", selectsStore) + labObject("v1 Pod", "p", "containers: [{name: c, "+container+"}]")
		checkOutput(t, diffOfEdit(t, "a.yaml", text), code)
	}
}

func TestErrorGivesTheLineOfAnUnknownAlias(t *testing.T) {
	file := writeShopPolicies(t, strings.Repeat("#\n", 2)+"---\napiVersion: v1\nkind: Pod\nmetadata:\n  labels: *typo\n")
	checkOutput(t, "policy lint -f "+file, exitUsage, ":7: not YAML: an alias refers to an unknown anchor", "!typo")
}

func TestDiffDoesNotCountAnEncryptedOldPolicyAsAbsent(t *testing.T) {
	for spec, code := range map[string]int{
		"policyTypes: [Ingress]": exitDifferent,
		"ingress: [{from: [{ipBlock: {cidr: 'ENC[AES256_GCM,data:AA==,type:str]'}}]}]": exitUsage,
	} {
		encrypted := strings.Replace(labPolicy("a", spec), "spec:", "sops: {version: 3.9.0}, spec:", 1)
		checkOutput(t, diffOfEdit(t, "a.yaml", labDeployment("front", "front", "1", "80")+"«"+encrypted+"→»"), code, "!count as absent")
	}
}
