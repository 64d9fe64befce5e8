package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// testBinary is a package's test binary, compiled once with all the mutants that its tests should catch.
type testBinary struct {
	pkg, tags     string
	alwaysMutated bool // contains a single mutant that is always active
	mutants       []mutant
	overlayDir    string // directory with the -overlay file and the mutated sources
	path          string
}

// prepareBinaries writes mutated copies of the source files to dir, and groups the mutants by the test binary that
// should catch them. A mutant outside any function, such as in a constant, cannot be selected at run time, so it gets
// its own binary. Mutants that no longer match the source are omitted and reported in the error.
func prepareBinaries(root, dir string, all []mutant) ([]*testBinary, error) {
	var out []*testBinary
	var errs []error
	sources := map[string]*sourceFile{}
	shared := filepath.Join(dir, "shared")
	for i, m := range all {
		if sources[m.file] == nil {
			s, err := readSource(filepath.Join(root, filepath.FromSlash(m.file)))
			if err != nil {
				return nil, err
			}
			sources[m.file] = s
		}
		s := sources[m.file]
		if err := s.checkMatch(m); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", m.name, err))
			continue
		}
		path := filepath.Join(dir, strconv.Itoa(i))
		b := &testBinary{pkg: m.pkg, tags: m.tags, overlayDir: shared, path: path + ".test"}
		if s.enclosingFunc(m) != nil {
			s.mutants = append(s.mutants, m)
		} else {
			b.alwaysMutated, b.overlayDir = true, path
			if err := writeOverlay(path, map[string]string{s.path: strings.Replace(s.text, m.right, m.wrong, 1)}); err != nil {
				return nil, err
			}
		}
		same := func(o *testBinary) bool { return o.pkg == b.pkg && o.tags == b.tags && o.overlayDir == b.overlayDir }
		if known := slices.IndexFunc(out, same); known >= 0 {
			b = out[known]
		} else {
			out = append(out, b)
		}
		b.mutants = append(b.mutants, m)
	}
	texts := map[string]string{}
	for _, s := range sources {
		texts[s.path] = s.textWithMutants()
		texts[filepath.Join(filepath.Dir(s.path), "mutant_chosen.go")] = fmt.Sprintf(
			"package %s\n\nimport \"os\"\n\nvar %s = os.Getenv(%q)\n", s.syntax.Name, activeMutantEnv, activeMutantEnv)
	}
	return out, errors.Join(append(errs, writeOverlay(shared, texts))...)
}

// writeOverlay creates dir with the replacement files in texts, which is keyed by original path, and the JSON file for
// "go test -overlay" that lists them.
func writeOverlay(dir string, texts map[string]string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, strconv.Itoa(len(replace))+".go")
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return err
		}
	}
	data, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, overlayFileName), data, 0o600)
}

const overlayFileName = "overlay.json"

// build compiles the test binary. Unless its mutant is always active, it also checks that the tests pass with no mutant
// selected.
func (b *testBinary) build(ctx context.Context, root string) error {
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-o", b.path, "-overlay", filepath.Join(b.overlayDir, overlayFileName),
		"-tags", b.tags, "-vet=off", "-ldflags=-s -w", b.pkg)
	// Less frequent garbage collection saves the compiler about 10% of its CPU time.
	cmd.Dir, cmd.Env = root, append(os.Environ(), "GOGC=400", "GOMEMLIMIT=1GiB")
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("compile: %w\n%s", err, output)
	}
	if b.alwaysMutated {
		return nil
	}
	var tests []string
	for _, m := range b.mutants {
		tests = append(tests, testRunPattern(m.test))
	}
	if output, err := b.runTests(ctx, root, "", strings.Join(tests, "|")); err != nil {
		return fmt.Errorf("they fail without a mutant: %w\n%s", err, output)
	}
	return nil
}

// runTests runs the tests that match a pattern with the named mutant selected, or with none if the name is empty.
func (b *testBinary) runTests(ctx context.Context, root, mutant, tests string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, b.path, "-test.run", tests, "-test.failfast", "-test.timeout=10m", "-test.paniconexit0")
	cmd.Dir, cmd.WaitDelay = filepath.Join(root, b.pkg), outputWaitDelay
	cmd.Env = append(os.Environ(), activeMutantEnv+"="+mutant)
	return cmd.CombinedOutput()
}

// testRunPattern returns the "go test -run" pattern that matches exactly one test or subtest.
func testRunPattern(test string) string { return "^" + strings.ReplaceAll(test, "/", "$/^") + "$" }
