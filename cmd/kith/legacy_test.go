package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/kithnet/kith/agentapi"
)

// TestFirstReleaseCommandLinesStillWork runs every command and flag of the first release (commit 81b3b15), spelling
// each flag both with one dash and with two.
func TestFirstReleaseCommandLinesStillWork(t *testing.T) {
	socket := startFakeAgent(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == agentapi.RotatePath {
			_ = json.NewEncoder(w).Encode(agentapi.Rotation{Generation: 7})
			return
		}
		statusHandler(healthyReport("n1"))(w, r)
	})
	hanging := startFakeAgent(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	kube := " -kubeconfig " + fakeAPIServer(t, http.StatusForbidden, nil) + " -context c -timeout 1m"
	const file = "testdata/offline/shop.yaml"
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"version", version, 0},
		{"-version", version + "\n", 0},
		{"help", "Usage:", 0},
		{"-help", "Usage:", 0},
		{"policy help", "kith policy COMMAND", 0},
		{"policy -help", "kith policy COMMAND", 0},
		{"status -h", "kith status [flags]", 0},
		// The first release's CLI runs the next command line in the agent's container, so newer agents must accept it.
		{"status -local -o json -socket " + socket, `"strangers": 0`, 0},
		{"status -local=true -matrix -o=table -socket=" + socket, "PATH MTU", 0},
		{"status -local -request-timeout 1h -timeout 1ms -socket " + hanging, "/v1/status", 1},
		{"status" + kube, "daemonsets", 2},
		// The first release's CLI parses the next command's output, so its wording must not change.
		{"mesh rotate -local -socket " + socket, "The mesh goes to generation 7", 0},
		{"mesh rotate" + kube, "daemonsets", 1},
		{"gossip rotate" + kube, "daemonsets", 1},
		{"policy matrix -f " + file + " -n shop -pod-cidr 10.9.0.0/16 -from den/thief -to shop/api -ports 8080 -o list", "den/thief shop/api 8080/TCP deny", 0},
		{"policy matrix " + file + " -expect testdata/offline/expected.txt -o json", `"expected":`, 1},
		{"policy check -f " + file + " -from den/thief -to shop/api -port 8080 -o json", `"verdict": "deny"`, 0},
	} {
		for _, args := range []string{tt.args, strings.ReplaceAll(" "+tt.args, " -", " --")} {
			if code, stdout, stderr := runKith(t, strings.Fields(args)...); code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
				t.Errorf("kith %s: code %d, want %d and %q\n%s%s", args, code, tt.code, tt.want, stdout, stderr)
			}
		}
	}
}

// TestLegacyRewriteLeavesValuesAndOperandsUnchanged checks that flag values, operands and combined short flags are not
// rewritten.
func TestLegacyRewriteLeavesValuesAndOperandsUnchanged(t *testing.T) {
	for _, line := range []string{"status --socket -local", "status -ojson", "policy matrix -f - -- -from", "policy matrix -f -to", "why local o", "status -é"} {
		if got := strings.Join(rewriteLegacyArgs(console{name: "kith"}.rootCommand(), strings.Fields(line)), " "); got != line {
			t.Errorf("%q became %q", line, got)
		}
	}
}
