package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWorkersShareStagesOfUnequalLength(t *testing.T) {
	stageTaking := func(name string, minutes time.Duration) stage {
		return stage{name: name, alone: name == "alone", mostlyWaits: name == "waits", run: func(context.Context, runner) error {
			time.Sleep(minutes * time.Minute)
			return nil
		}}
	}
	synctest.Test(t, func(t *testing.T) {
		plan, start := []stage{stageTaking("waits", 8), stageTaking("a", 9), stageTaking("alone", 1), stageTaking("b", 3), stageTaking("c", 3), stageTaking("d", 3)}, time.Now()
		for i, result := range (runner{root: t.TempDir(), out: io.Discard}).runPlan(t.Context(), plan) {
			if result.name != plan[i].name || result.err != nil {
				t.Errorf("got %+v, want a pass of %s", result, plan[i].name)
			}
		}
		if got := time.Since(start); got != 10*time.Minute {
			t.Errorf("the plan took %v of virtual time, want 9 minutes in parallel and 1 alone", got)
		}
	})
}

func TestResumedRunSkipsOnlyStagesThatPassedOnTheCommit(t *testing.T) {
	root := t.TempDir()
	shell := func(script string) {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir, cmd.Env = root, []string{"PATH=" + os.Getenv("PATH")}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	}
	const commit = "git add .; git -c user.name=test -c user.email=test@example.com commit -qm test"
	shell("git init -q; echo build >.gitignore; " + commit)
	check := func(situation, want string, environ ...string) {
		t.Helper()
		var plan []stage
		var ran []string
		for _, r := range []stageResult{{name: "good:full"}, {name: "bad", err: errors.New("broken")}, {name: "absent", err: cannotRunError{}}} {
			plan = append(plan, stage{name: r.name, alone: true, run: func(context.Context, runner) error {
				ran = append(ran, r.name)
				return r.err
			}})
		}
		store, err := openResultStore(t.Context(), root, environ)
		runner{root: root, out: io.Discard, results: store, resume: true}.runPlan(t.Context(), plan)
		if got := strings.Join(ran, " "); got != want {
			t.Errorf("%s: ran %q (%v), want %q", situation, got, err, want)
		}
	}
	const all, unfinished = "good:full bad absent", "bad absent"
	check("with a variable that shortens tests", all, "KITH_SCALE=0.1")
	check("first run", all)
	check("second run", unfinished, "KITH_DOWNLOADS=off")
	shell("truncate -s 3 " + filepath.Join(resultsDir, "*", "good-full"))
	check("with a damaged record", all)
	shell("touch new")
	check("with a new file", all)
	shell(commit)
	check("on another commit", all)
}
