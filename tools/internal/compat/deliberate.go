package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// deliberateChanges lists the permitted differences from the release. The changelog gives the upgrade step of each.
func deliberateChanges() []deliberateChange {
	const replacedByView = "only the page of kith ui read it, and one view that says what it lacks has replaced it"
	return []deliberateChange{
		{
			"kith policy diff -o json policy.yaml egress.yaml -f pods.yaml", []string{"$.changes"},
			"an egress policy also denies the pod's own node, and the diff says so",
		},
		{
			"kith policy lint -o json -f lint/denied -f lint/route.yaml", []string{"$.findings[].advice", "$.findings[].edits"},
			"no edit opens a port to everyone when the client is unknown",
		},
		{
			"kith policy lint -o json -f pods.yaml -f host-bits.yaml",
			[]string{"exit 0 became 2", "$.connections", "$.findings", "$.policies", "$.silenced", "$.unisolated", "$.unknown", "$.workloads"},
			"a policy that Kubernetes 1.36 rejects no longer passes as isolating its pods",
		},
		{"command kith-agent -wait", []string{"removed"}, "an upgrade needs no separate DaemonSet, which alone passed this flag"},
		{"command kith-agent install-cni -wait", []string{"removed"}, "an upgrade needs no separate DaemonSet, which alone passed this flag"},
		{"JSON field strangers", []string{"removed"}, "the status has one field for this count, undecryptable"},
		{"JSON field unheard", []string{"removed"}, "the status has one field for this list, dropped"},
		{"JSON field hiddenWhenEmpty", []string{"removed"}, replacedByView},
		{"JSON field rehearses", []string{"removed"}, replacedByView},
		{"JSON field superseded", []string{"removed"}, replacedByView},
		{"JSON field unidentified", []string{"removed"}, replacedByView},
		{"route GET /denied", []string{"removed"}, replacedByView},
		{"route GET /events", []string{"removed"}, replacedByView},
		{"route GET /history", []string{"removed"}, replacedByView},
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
