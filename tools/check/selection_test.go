package main

import (
	"slices"
	"strings"
	"testing"
)

func mustSelect(t *testing.T, names string) []stage {
	t.Helper()
	plan, err := selectStages(strings.Fields(names))
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestOptionsSelectEachStageOnce(t *testing.T) {
	plan := mustSelect(t, "guest:full:6.12 netpol:full netpol:full faults:full faults")
	if got, want := stageNames(plan), []string{"guest:full:6.12", "netpol:full", "faults:full", "faults"}; !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	if got, want := plan[0].env, []string{"KITH_SCALE=full", "KITH_GUEST_KERNEL=6.12"}; !slices.Equal(got, want) {
		t.Errorf("got the variables %q, want %q", got, want)
	}
	if !plan[2].alone || plan[3].alone {
		t.Errorf("got alone=%t for faults:full and %t for faults, want true and false", plan[2].alone, plan[3].alone)
	}
}

func TestSubjectSelectsAllItsParts(t *testing.T) {
	got := stageNames(mustSelect(t, "unit:extended unit kernel:full lint:vet"))
	if want := []string{"unit:extended", "unit:quick", "unit:cli", "unit:slow", "kernel:quick:full", "kernel:extended:full", "lint:vet"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNamedTestSelectsItsStageOrIsRefused(t *testing.T) {
	plan := mustSelect(t, "lint unit kernel")
	limited, err := limitToTests(plan, runner{root: "../..", onlyTests: []string{t.Name()}})
	if got := stageNames(limited); err != nil || !slices.Equal(got, []string{"unit:extended"}) || len(limited[0].tests) != 1 {
		t.Errorf("got %q and error %v, want one group of unit:extended", got, err)
	}
	if _, err := limitToTests(plan, runner{root: "../..", onlyTests: []string{t.Name(), "TestAbsent"}}); !strings.Contains(errorText(err), "TestAbsent") {
		t.Errorf("got %v, want an error that names TestAbsent", err)
	}
}

func TestUnknownStageOrOptionListsValidOnes(t *testing.T) {
	for name, want := range map[string]string{"untit": `there is no stage "untit": lint:vet,`, "guest:ful": `there is no option "ful": 5.10, 6.12, arm64, dual, full, packaged`} {
		if _, err := selectStages([]string{name}); !strings.Contains(errorText(err), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}
