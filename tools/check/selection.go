package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

// stageOptions maps each option that may follow a stage's name, as in guest:full:6.12, to the variable that it sets.
func stageOptions() map[string]string {
	return map[string]string{
		"full":     "KITH_SCALE=full",
		"5.10":     "KITH_GUEST_KERNEL=5.10",
		"6.12":     "KITH_GUEST_KERNEL=6.12",
		"arm64":    "KITH_GUEST_KERNEL=arm64",
		"dual":     "KITH_E2E_STACK=dual",
		"packaged": "KITH_E2E_KUBERNETES=packaged",
	}
}

// selectStages returns the stages with the given names, which may have options. Each appears once.
func selectStages(names []string) (plan []stage, err error) {
	for _, name := range names {
		found, err := findStages(name)
		if err != nil {
			return nil, err
		}
		for _, s := range found {
			if !slices.Contains(stageNames(plan), s.name) {
				plan = append(plan, s)
			}
		}
	}
	return plan, nil
}

// findStages returns the stage for a name with options. A subject without a part selects all its parts.
func findStages(name string) ([]stage, error) {
	words := strings.Split(name, ":")
	subject, options := words[0], words[1:]
	found := slices.DeleteFunc(allStages(), func(s stage) bool { return s.subject() != subject })
	if len(found) == 0 {
		return nil, fmt.Errorf("there is no stage %q: %s", subject, strings.Join(stageNames(allStages()), ", "))
	}
	if len(options) > 0 {
		if i := slices.Index(stageNames(found), subject+":"+options[0]); i >= 0 {
			found, options = found[i:i+1], options[1:]
		}
	}
	for i := range found {
		s := &found[i]
		for _, option := range options {
			setting, ok := stageOptions()[option]
			if !ok {
				return nil, fmt.Errorf("%s: there is no option %q: %s", name, option, strings.Join(slices.Sorted(maps.Keys(stageOptions())), ", "))
			}
			s.name += ":" + option
			s.env = append(s.env, setting)
		}
		s.alone = slices.Contains(strings.Fields(aloneStages), s.name)
	}
	return found, nil
}

// limitToTests returns the stages that have one of r.onlyTests, without their other groups of tests. It fails for a name
// that no stage has, because a run without the test would pass.
func limitToTests(plan []stage, r runner) (limited []stage, err error) {
	files, err := findTestFiles(os.DirFS(r.root))
	if err != nil {
		return nil, err
	}
	var found []string
	for _, s := range plan {
		groups := s.selectableTests()
		s.tests = nil
		for _, g := range groups {
			g.onlyTests = r.onlyTests
			if selected, _, _ := g.partition(files); len(selected) > 0 {
				s.tests = append(s.tests, g)
				found = append(found, selected...)
			}
		}
		if len(s.tests) > 0 {
			limited = append(limited, s)
		}
	}
	for _, name := range r.onlyTests {
		if !slices.Contains(found, name) {
			return nil, fmt.Errorf("there is no test %s in %s: give the whole name of a top-level test, and its stage", name, strings.Join(stageNames(plan), ", "))
		}
	}
	return limited, nil
}

func stageNames(stages []stage) (names []string) {
	for _, s := range stages {
		names = append(names, s.name)
	}
	return names
}
