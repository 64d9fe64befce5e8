package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// deliberateChanges lists the permitted differences from the release. The changelog gives the upgrade step of each.
func deliberateChanges() []deliberateChange {
	return []deliberateChange{
		{"command kith policy dry-run --own-node", []string{"removed"}, "every supported agent already denies the connections that the flag previewed"},
		{"JSON field hasCauses", []string{"removed"}, "the status loses a field that was always true"},
	}
}

// deliberateChange permits differences in one command line, or the removal of one public name.
type deliberateChange struct {
	// subject and differences are spelled as the failure prints them.
	subject     string
	differences []string
	// gain says what users gain. A result that is merely different must be restored instead.
	gain string
}

// checkDifferences takes the differences by subject. It returns an error for each one that is not declared, and for
// each declared one that was not found.
func checkDifferences(found map[string][]difference, declared []deliberateChange) error {
	var errs []error
	explained := map[string][]string{}
	for _, c := range declared {
		if c.gain == "" {
			errs = append(errs, fmt.Errorf("%q: the declaration names no gain", c.subject))
		}
		explained[c.subject] = append(explained[c.subject], c.differences...)
		for _, name := range c.differences {
			if !slices.ContainsFunc(found[c.subject], func(d difference) bool { return d.name == name }) {
				errs = append(errs, fmt.Errorf("%q: %q no longer differs: delete it from its declaration", c.subject, name))
			}
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(found)) {
		for _, d := range found[subject] {
			if !slices.Contains(explained[subject], d.name) {
				errs = append(errs, fmt.Errorf("%q: %q: %s", subject, d.name, d.detail))
				explained[subject] = append(explained[subject], d.name) // one example is enough
			}
		}
	}
	return errors.Join(errs...)
}
