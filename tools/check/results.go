package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const resultsDir = "build/results"

// resultStore records the result of each stage for one commit, in the file build/results/COMMIT/STAGE.
type resultStore struct {
	root, commit string
}

// openResultStore returns the store of the commit that is checked out. It fails if results would not describe that
// commit, because files are modified or a variable in environ changes what the stages test.
func openResultStore(ctx context.Context, root string, environ []string) (*resultStore, error) {
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		if strings.HasPrefix(name, "KITH_") && value != "" && name != "KITH_CACHE" && name != "KITH_DOWNLOADS" {
			return nil, fmt.Errorf("%s is set", name)
		}
	}
	commit, err := cleanCommit(ctx, root)
	if err != nil {
		return nil, err
	}
	return &resultStore{root, commit}, nil
}

// cleanCommit returns the commit that is checked out, or an error if the files differ from it.
func cleanCommit(ctx context.Context, root string) (string, error) {
	// --no-optional-locks keeps git from rewriting the index, which would then belong to root under sudo.
	changes, err := exec.CommandContext(ctx, "git", "--no-optional-locks", "-C", root, "status", "--porcelain").Output()
	if err != nil {
		return "", fmt.Errorf("git status: %w", err)
	}
	if len(changes) > 0 {
		return "", errors.New("the checkout has uncommitted changes")
	}
	commit, err := exec.CommandContext(ctx, "git", "-C", root, "rev-parse", "HEAD").Output()
	return strings.TrimSpace(string(commit)), err
}

func (s *resultStore) path(stage string) string {
	return filepath.Join(s.root, resultsDir, s.commit, fileName(stage))
}

// record stores a result, unless the checkout has changed since the store was opened.
func (s *resultStore) record(ctx context.Context, r stageResult) error {
	if commit, err := cleanCommit(ctx, s.root); err != nil {
		return err
	} else if commit != s.commit {
		return errors.New("another commit was checked out meanwhile")
	}
	if err := os.MkdirAll(filepath.Dir(s.path(r.name)), 0o755); err != nil {
		return err
	}
	return os.WriteFile(s.path(r.name), fmt.Appendf(nil, "%s %s\n", r.status(), r.elapsed.Round(time.Second)), 0o644)
}

// passed returns the recorded result of a stage, and whether it is a pass. A missing or damaged record is not a pass.
func (s *resultStore) passed(stage string) (stageResult, bool) {
	text, readErr := os.ReadFile(s.path(stage))
	duration, passed := strings.CutPrefix(strings.TrimSpace(string(text)), statusPassed+" ")
	elapsed, parseErr := time.ParseDuration(duration)
	return stageResult{name: stage, elapsed: elapsed}, passed && readErr == nil && parseErr == nil
}

// lastPass returns the commit and the duration of a stage's most recently recorded pass. The commit is empty if the
// checkout has no such record.
func lastPass(root, stage string) (commit string, elapsed time.Duration) {
	commits, _ := os.ReadDir(filepath.Join(root, resultsDir)) // the directory is missing before the first run
	var newest time.Time
	for _, entry := range commits {
		store := resultStore{root, entry.Name()}
		result, passed := store.passed(stage)
		if !passed {
			continue
		}
		if info, err := os.Stat(store.path(stage)); err == nil && info.ModTime().After(newest) {
			newest = info.ModTime()
			commit, elapsed = store.commit, result.elapsed
		}
	}
	return commit, elapsed
}

// listStages prints each stage's name, last pass and description. It prints no heading, because the workflow
// test-full.yaml takes the first word of every line as a stage.
func listStages(out io.Writer, root string, plan []stage) {
	for _, s := range plan {
		pass := "no recorded pass"
		if commit, elapsed := lastPass(root, s.name); commit != "" {
			pass = fmt.Sprintf("%.8s %8s", commit, elapsed)
		}
		printProgress(out, s.name, fmt.Sprintf("%-17s  %s", pass, s.description))
	}
}
