package main

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// indirectTests maps each test file that another test compiles and starts to that test's package, and to the text with
// which the package refers to it.
var indirectTests = map[string]struct{ pkg, reference string }{
	"overlay/gossip/malicious_member_e2e_test.go": {"e2e", "TestMaliciousMemberSendsForgedRecordsToCluster"},
	"e2e/upstream/cnp/cnp_test.go":                {"e2e/internal/conformance", "cnp.test"},
	"e2e/upstream/netpol/netpol_test.go":          {"e2e/internal/netpol", "netpol.test"},
	"e2e/upstream/network/network_test.go":        {"e2e/internal/signetwork", "network.test"},
}

func TestEveryTestRunsInAStage(t *testing.T) {
	for _, name := range filesWithoutStage(t, os.DirFS("../..")) {
		t.Errorf("make test-full does not run all tests of %s: check its name and build tag, or add its package to tools/check/plan.go", name)
	}
}

func TestTestWithoutStageIsFound(t *testing.T) {
	file := func(tag, body string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte("//go:build " + tag + "\n\nfunc TestX(t *testing.T) {" + body + "}\n")}
	}
	orphans := fstest.MapFS{
		"e2e/internal/new/a_e2e_test.go":              file("e2e", ""),
		"e2e/internal/k3s/a_e2e_test.go":              file("e2e", "fixture.SkipUnlessFull(t)"),
		"overlay/gossip/malicious_member_e2e_test.go": file("e2e", ""),
		"policy/misnamed_test.go":                     file("kernel", ""),
		"policy/tagged_test.go":                       file("slow", ""),
		"module/a_test.go":                            file("", ""),
	}
	want := slices.Sorted(maps.Keys(orphans))
	repository := fstest.MapFS{
		"e2e/go.mod": {}, "module/go.mod": {},
		"_old/a_test.go":                file("slow", ""),
		"new/.#a_test.go":               file("slow", ""),
		"new/a_test.go":                 file("", ""),
		"a/b/c/d/e/f/a_kernel_test.go":  file("kernel", ""),
		"e2e/long_scenario_e2e_test.go": file("e2e", "fixture.SkipUnlessFull(t)"),
	}
	maps.Copy(repository, orphans)
	if got := filesWithoutStage(t, repository); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// filesWithoutStage returns the test files that no stage of make test-full runs. If a package has tests that are skipped
// at the short length, only a stage at full length counts.
func filesWithoutStage(t *testing.T, repository fs.FS) (names []string) {
	t.Helper()
	plan := mustSelect(t, fullPlan)
	for _, f := range mustFindTestFiles(t, repository) {
		if by, ok := indirectTests[f.name]; ok && packageContains(t, repository, by.pkg, by.reference) {
			continue
		}
		needsFull := f.tag == "e2e" && packageContains(t, repository, path.Dir(f.name), "fixture.SkipUnlessFull(")
		if slices.ContainsFunc(f.tests, func(test string) bool {
			return !slices.ContainsFunc(stagesOf(plan, f, test), func(s stage) bool { return !needsFull || slices.Contains(s.env, "KITH_SCALE=full") })
		}) {
			names = append(names, f.name)
		}
	}
	return names
}

// stagesOf returns the stages of a plan that run a test.
func stagesOf(plan []stage, f testFile, test string) []stage {
	return slices.DeleteFunc(slices.Clone(plan), func(s stage) bool {
		return !slices.ContainsFunc(s.tests, func(g goTest) bool { return g.runs(f, test) })
	})
}

func TestCIRunsEveryPartOfItsStagesOnce(t *testing.T) {
	ci := strings.Fields(strings.ReplaceAll(precheckPlan+" "+quickPlan+" "+extendedPlan, ":packaged", ""))
	var subjects []string
	for _, s := range mustSelect(t, strings.Join(ci, " ")) {
		subjects = append(subjects, s.subject())
	}
	want := stageNames(mustSelect(t, strings.Join(subjects, " ")))
	want = slices.DeleteFunc(want, func(name string) bool { return name == "cluster:other" || name == "unit:slow" })
	if slices.Sort(ci); !slices.Equal(ci, slices.Sorted(slices.Values(want))) {
		t.Errorf("CI runs %q, want %q", ci, want)
	}
}

func TestCICompilesNoKubernetes(t *testing.T) {
	for _, s := range mustSelect(t, extendedPlan) {
		startsKubernetes := s.isE2E() && s.subject() != "guest"
		if startsKubernetes && !slices.Contains(s.env, stageOptions()["packaged"]) {
			t.Errorf("got the stage %s in CI, want %[1]s:packaged", s.name)
		}
	}
}

func TestMakeTestRunsNoTestTwice(t *testing.T) {
	plan := mustSelect(t, quickPlan)
	for _, f := range mustFindTestFiles(t, os.DirFS("../..")) {
		for _, test := range f.tests {
			runs := 0
			for _, s := range plan {
				for _, g := range s.tests {
					if g.runs(f, test) {
						runs++
					}
				}
			}
			if runs > 1 {
				t.Errorf("%s: got %d runs of %s, want one", f.name, runs, test)
			}
		}
	}
}

func TestLaterCIStagesRepeatNoTestOfPrecheck(t *testing.T) {
	precheck, later := mustSelect(t, precheckPlan), mustSelect(t, quickPlan+" "+extendedPlan)
	for _, f := range mustFindTestFiles(t, os.DirFS("../..")) {
		for _, test := range f.tests {
			if len(stagesOf(precheck, f, test)) == 0 {
				continue
			}
			if got := stageNames(stagesOf(later, f, test)); len(got) > 0 {
				t.Errorf("got %s also in %q, want it only in make precheck", test, got)
			}
		}
	}
}

func TestCIRunsNoraceTestsOnlyWithoutTheRaceDetector(t *testing.T) {
	ci, marked := mustSelect(t, quickPlan+" "+extendedPlan), 0
	for _, f := range mustFindTestFiles(t, os.DirFS("../..")) {
		for _, test := range f.tests {
			if !f.hasDirective(test, "norace") {
				continue
			}
			marked++
			if got := stageNames(stagesOf(ci, f, test)); !slices.Equal(got, []string{"unit:quick"}) {
				t.Errorf("got %s in %q, want it only in unit:quick", test, got)
			}
		}
	}
	if marked == 0 {
		t.Error("got no test with //kith:norace, want some")
	}
}

// TestKernelPartsShareNoTest compares names, because go test selects a name in all packages.
func TestKernelPartsShareNoTest(t *testing.T) {
	files, parts := mustFindTestFiles(t, os.DirFS("../..")), mustSelect(t, "kernel")
	quick, _, _ := parts[0].tests[0].partition(files)
	extended, _, _ := parts[1].tests[0].partition(files)
	for _, name := range quick {
		if slices.Contains(extended, name) {
			t.Errorf("both parts of the kernel stage have a test %s: rename one", name)
		}
	}
}

func packageContains(t *testing.T, repository fs.FS, dir, text string) bool {
	t.Helper()
	names, err := fs.Glob(repository, dir+"/*.go")
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		source, err := fs.ReadFile(repository, name)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(source), text)
	})
}

func mustFindTestFiles(t *testing.T, repository fs.FS) []testFile {
	t.Helper()
	files, err := findTestFiles(repository)
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d test files and error %v, want some files", len(files), err)
	}
	return files
}

func TestEveryStageHasTestsAndIsInFullPlan(t *testing.T) {
	files := mustFindTestFiles(t, os.DirFS("../.."))
	for _, s := range allStages() {
		if !slices.ContainsFunc(mustSelect(t, fullPlan), func(planned stage) bool { return planned.subject() == s.subject() }) {
			t.Errorf("make test-full does not run the stage %s", s.name)
		}
		for _, g := range s.tests {
			if selected, _, _ := g.partition(files); len(selected) == 0 {
				t.Errorf("the stage %s finds no test in %q", s.name, g.packages)
			}
		}
	}
}

func TestCommandLineSelectsTheTestsOfMatchingFiles(t *testing.T) {
	files := []testFile{
		{name: "a/a_test.go", pkg: "./a", tests: []string{"TestUnit", "TestShared"}},
		{name: "b/slow_test.go", pkg: "./b", tests: []string{"TestSlow", "TestShared"}},
		{name: "b/b_kernel_test.go", pkg: "./b", tag: "kernel", tests: []string{"TestKernel", "TestQuick"},
			directives: map[string][]string{"TestQuick": {"//kith:quick"}}},
	}
	for want, g := range map[string]goTest{
		"-tags= ./a ./b":                       {},
		"-tags= -skip ^(TestSlow)$ ./a":        {exceptFiles: "slow*"},
		"-tags=kernel -run ^(TestKernel)$ ./b": {tag: "kernel", onlyFiles: "*_kernel_test.go", exceptDirective: "quick"},
		"-tags=kernel -run ^(TestQuick)$ ./b":  {tag: "kernel", onlyDirective: "quick"},
		"-tags= -run ^(TestSlow)$ ./b":         {onlyNames: regexp.MustCompile("Slow")},
		"-tags= -skip ^(TestSlow)$ ./a ./b":    {exceptNames: regexp.MustCompile("Slow")},
		"-tags= -v -run ^(TestUnit)$ ./a":      {onlyTests: []string{"TestUnit"}},
	} {
		g.packages = []string{"./..."}
		if got := strings.Join(slices.Concat(g.commandLine(files)), " "); got != "go test -vet=off "+want {
			t.Errorf("got %q, want the arguments %q", got, want)
		}
	}
}
