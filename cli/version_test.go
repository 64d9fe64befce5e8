package cli

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestVersionShowsClientAndAgentVersions(t *testing.T) {
	socket := startFakeAgent(t, statusHandler(healthyReport("n1")))
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"--client", "PROGRAM  VERSION      NODES\nkith     development  -\n", 0},
		{"--socket " + socket, "agent    v1.2.3       n1\n", 0},
		{"--socket " + socket + " -o yaml", "agents:\n- node: n1\n  version: v1.2.3\nclient: development\n", 0},
		{"--local --socket /nowhere", "kith version: query the agents: request to the agent on this node failed", 1},
	} {
		code, stdout, stderr := runKith(t, append([]string{"version"}, strings.Fields(tt.args)...)...)
		if code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
			t.Errorf("version %s: code %d, lacks %q\n%s%s", tt.args, code, tt.want, stdout, stderr)
		}
	}
}

// TestMeshRotatePrintsAgentResponse checks that `kith mesh rotate --local` prints the generation that the agent
// returns.
func TestMeshRotatePrintsAgentResponse(t *testing.T) {
	socket := startFakeAgent(t, func(w http.ResponseWriter, req *http.Request) {
		if req.Method != http.MethodPost || req.URL.Path != agentapi.RotatePath {
			http.Error(w, "no", http.StatusNotFound)
			return
		}
		_ = json.NewEncoder(w).Encode(agentapi.Rotation{Generation: 7})
	})
	code, stdout, stderr := runKith(t, "mesh", "rotate", "--local", "--output", "json", "--socket", socket)
	var got agentapi.Rotation
	if err := json.Unmarshal([]byte(stdout), &got); err != nil || code != exitReady || got.Generation != 7 {
		t.Errorf("code %d, %v\n%s%s", code, err, stdout, stderr)
	}
	if _, stdout, _ := runKith(t, "mesh", "rotate", "--socket", socket); !strings.Contains(stdout, "to generation 7. Run 'kith status'") {
		t.Error(stdout)
	}
}
