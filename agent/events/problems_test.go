package events

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestEachProblemCodeYieldsOneEventWithStableText(t *testing.T) {
	var s Summary
	problems := []agentapi.Problem{
		{Code: "A", Object: "pod a/b", Detail: "is broken", Effect: "It fails.", Remedy: "Fix it."}, {Code: "B", Detail: "1 drop"}, {Code: "A"},
	}
	want := []Event{OnNode("n1", "A", "pod a/b: is broken. It fails. Fix it. (kith status lists 1 more.)"), OnNode("n1", "B", "1 drop")}
	for range 2 {
		if got := s.OnNode("n1", problems); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		problems[1].Detail = "2 drops"
	}
	s.OnNode("n1", nil)
	if got := s.OnNode("n1", problems)[1].Note; got != "2 drops" {
		t.Errorf("got note %q for a recurring problem, want its current detail", got)
	}
}
