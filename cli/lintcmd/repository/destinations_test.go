package repository

import (
	"fmt"
	"os"
	"testing"
)

// Lint looks up the destination of every file, so a cost per Application would be quadratic.
func TestLookupOfADestinationDoesNotGrowWithOtherApplications(t *testing.T) {
	const application = "---\n{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a%d}, spec: {source: {path: apps/a%[1]d}, destination: {namespace: a%[1]d}}}\n"
	t.Chdir(t.TempDir())
	allocations := func(applications int) float64 {
		var text []byte
		for i := range applications {
			text = fmt.Appendf(text, application, i)
		}
		if err := os.WriteFile("argo.yaml", text, 0o600); err != nil {
			t.Fatal(err)
		}
		var r repository
		r.findDestinations([]string{"argo.yaml"})
		return testing.AllocsPerRun(3, func() {
			if got := r.destinationOf("apps/a0").Namespace; got != "a0" {
				t.Errorf("got namespace %q, want a0", got)
			}
		})
	}
	if few, many := allocations(1), allocations(1000); many > 2*few {
		t.Errorf("got %v allocations with 1000 Applications, want about the %v with one", many, few)
	}
}
