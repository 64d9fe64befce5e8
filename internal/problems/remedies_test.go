package problems

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/agentapi"
)

func TestHistoryWriteFailedHasARemedyForEachCause(t *testing.T) {
	entry := Of(agentapi.CodeHistoryWriteFailed)
	for _, cause := range []string{"timeout", "Unauthorized", "CRD", "permission", "quota", "webhook", "newer format"} {
		if !strings.Contains(entry.Remedy, cause) {
			t.Errorf("got %q, want a remedy for %q", entry.Remedy, cause)
		}
	}
}
