package problems

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/agentapi"
)

func TestWarningBecomesAnErrorOnlyWithoutProgress(t *testing.T) {
	// Each word lists the affected nodes in one minute. An upper-case letter expects an error.
	for name, minutes := range map[string]string{
		"stalled":                    "a a a A A",
		"cleared, and seen again":    "a a a A - a a a A",
		"slow rollout":               "abcd abcd bcd bcd cd cd d d -",
		"slow rollback":              "a a ab ab abc abc abcd abcd -",
		"rollout that stalls":        "abc bc c c c C",
		"one reboot after the other": "a a b b c c d d",
		"other nodes come and go":    "ab a ac a Ad A Ae",
	} {
		var e Escalator
		for minute, nodes := range strings.Fields(minutes) {
			var all []agentapi.Problem
			for _, node := range strings.Trim(strings.ToLower(nodes), "-") {
				all = append(all, WithDefaults(agentapi.Problem{Code: agentapi.CodeCleartextFromPeer, Object: string(node)}))
			}
			e.Apply(all, time.Unix(int64(60*minute), 0))
			for _, p := range all {
				if want := !strings.Contains(nodes, p.Object); (p.Severity == agentapi.SeverityError) != want {
					t.Errorf("%s, minute %d: got %s for node %s, want an error: %t", name, minute, p.Severity, p.Object, want)
				}
			}
		}
	}
}

func TestLastingLossOfProtectionIsAnError(t *testing.T) {
	for want, codes := range map[agentapi.Severity][]agentapi.Code{
		agentapi.SeverityError: {
			agentapi.CodeNodeTrafficUnencrypted, agentapi.CodeCleartextFromPeer, agentapi.CodeKernelDisagrees, agentapi.CodeMeshUpdateFailed,
			agentapi.CodeManagementUnconfirmed, agentapi.CodeManagementReopened, agentapi.CodeNodeFirewallsUnreadable, agentapi.CodeEgressGatewaysUnreadable,
			agentapi.CodeAPIServerUnreachable, agentapi.CodeAPIServerEndpointsUnknown, agentapi.CodeAdmissionPolicyIneffective,
		},
		agentapi.SeverityWarning: {agentapi.CodeMigrationUnencrypted, agentapi.CodePolicyTableModified, agentapi.CodeNodeFirewallUnused},
	} {
		for _, code := range codes {
			var e Escalator
			all := []agentapi.Problem{WithDefaults(agentapi.Problem{Code: code})}
			e.Apply(all, time.Unix(0, 0))
			if e.Apply(all, time.Unix(3600, 0)); all[0].Severity != want {
				t.Errorf("%s after an hour: got %s, want %s", code, all[0].Severity, want)
			}
		}
	}
}
