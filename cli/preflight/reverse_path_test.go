package preflight

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestReversePathConflictIsAnErrorOnlyInATunneledFamily(t *testing.T) {
	s := factsWithoutProblems()
	n := s.nodes[0]
	n.facts.ReversePathConflict6, s.cfg.EncryptNodes = "rule 7", true
	checkProblems(t, s, "", "")
	n.ExternalIPs = kithtest.Addrs("2001:db8::1")
	checkProblems(t, s, "error ReversePathConflict", "rule 7")
	s.cfg.EncryptNodes = false
	checkProblems(t, s, "", "")
}
