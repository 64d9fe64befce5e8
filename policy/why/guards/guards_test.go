package guards

import (
	"fmt"
	"testing"

	"github.com/kithnet/kith/policy/compile"
)

func TestEveryDropCauseHasItsOwnReasonAndARemedy(t *testing.T) {
	causeOf := map[string]compile.DropCause{}
	for _, cause := range compile.DropCauses() {
		e := explanations[cause]
		if e.Reason == "" || e.Remedy == "" {
			t.Errorf("%s: got the reason %q and the remedy %q, want both", cause, e.Reason, e.Remedy)
		}
		if other, isTaken := causeOf[e.Reason]; isTaken {
			t.Errorf("%s has the same reason as %s", cause, other)
		}
		causeOf[e.Reason] = cause
		if got := CauseOf(fmt.Sprintf("n-1 forward forward_ingress: counter drop comment %q", cause)); got != cause {
			t.Errorf("got the cause %q, want %q", got, cause)
		}
	}
	if got, want := len(explanations), len(compile.DropCauses()); got != want {
		t.Errorf("got %d explanations, want %d", got, want)
	}
	if got := Explain("future"); got != explanations[compile.OtherCause] {
		t.Errorf("got %v for a cause of a newer agent, want the general explanation", got)
	}
}

func TestChainDecidesWhetherAPolicyDrops(t *testing.T) {
	for droppedBy, want := range map[string]compile.DropCause{
		``: "",
		`n-1 forward in_ef6c2a8d: counter drop comment "shop/api"`: "",
		`n-1 forward in_ef6c2a8d: counter drop comment "limited"`:  "",
		`n-1 prerouting prerouting: ip saddr @cluster4 drop`:       compile.OtherCause,
	} {
		if got := CauseOf(droppedBy); got != want {
			t.Errorf("%s: got %q, want %q", droppedBy, got, want)
		}
	}
}
