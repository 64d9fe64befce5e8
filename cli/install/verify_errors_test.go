package install

import (
	"testing"

	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/agentapi"
)

func TestLostProtectionFailsOnlyTheChangeThatAskedForIt(t *testing.T) {
	for _, tt := range []struct {
		config string
		code   agentapi.Code
		fails  bool
	}{
		{"logLevel: debug", agentapi.CodePeersSilent, true},
		{"logLevel: debug", agentapi.CodeNodeTrafficUnencrypted, false},
		{"encryptNodes: true", agentapi.CodeNodeTrafficUnencrypted, true},
		{"nodeTraffic: {cidrs: [192.0.2.0/24]}", agentapi.CodeNodeTrafficUnencrypted, true},
		{"encryptNodes: true", agentapi.CodeManagementUnconfirmed, false},
		{"bootProtection: false", agentapi.CodeBootRulesOutdated, true},
		{"policy: {maxElements: 1000}", agentapi.CodePolicyRefused, true},
		{"", agentapi.CodePolicyRefused, false},
		{"", agentapi.CodeKernelDisagrees, false},
	} {
		var o observation
		i := Installer{changes: Changes("", tt.config)}
		i.addErrors(&o, []status.Problem{{Problem: agentapi.Problem{Code: tt.code, Severity: agentapi.SeverityError}}})
		if (len(o.problems) == 1) != tt.fails || (len(o.unrelatedProblems) == 1) == tt.fails {
			t.Errorf("%+v: got failures %v and unrelated errors %v", tt, o.problems, o.unrelatedProblems)
		}
	}
}
