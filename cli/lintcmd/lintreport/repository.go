package lintreport

import (
	"fmt"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/lint"
)

// The limits of the lists about a repository. JSON has all entries.
const (
	maxAlternatives = 4
	maxUnknown      = 10
	maxGroups       = 10
	maxParts        = 12
)

func lacksAllPolicies(r lint.Report) bool {
	return r.Policies == 0 && r.Repository != nil && r.Repository.HasUnreadPolicies
}

// failureReason says why a report is no success even without findings, or returns "".
func failureReason(r lint.Report) string {
	switch {
	case r.Repository != nil && r.Repository.HasInvalidPolicies:
		return "Some policies are invalid, and were not checked."
	case lacksAllPolicies(r):
		return "No policy was checked, because all are turned off, or in what could not be read or rendered."
	}
	return ""
}

// describeRepository returns the lines that say how a repository was read, and what was not checked.
func describeRepository(r lint.Repository, unknown []string) string {
	var b strings.Builder
	line := func(format string, args ...any) { b.WriteString(wrap(fmt.Sprintf(format, args...), "    ", lineWidth)) }
	if len(r.RenderedPaths) > 0 {
		line("Rendered: %s", phrase.ListWithOthers(r.RenderedPaths, maxAlternatives))
	}
	if len(r.Alternatives) > 0 {
		line("Checked separately, as alternatives: %s", phrase.ListWithOthers(r.Alternatives, maxAlternatives))
	}
	for i, parts := range r.Groups {
		if i == maxGroups {
			line("Checked together: %s; -o json lists all", phrase.Count(len(r.Groups)-i, "other group"))
			break
		}
		line("Checked together: %s", phrase.ListWithOthers(parts, maxParts))
	}
	if len(r.Assumptions) > 0 {
		line("Assumed: %s", phrase.Join(r.Assumptions, "; ", maxAlternatives))
	}
	if len(unknown) > 0 {
		line("Unknown, and not checked:")
	}
	for _, text := range phrase.Shorten(unknown, maxUnknown, "and %d more; -o json lists all") {
		line("  %s", text)
	}
	return b.String()
}
