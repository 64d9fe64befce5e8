// Package problems is the catalog of the problems that Kith reports. Each code is defined once, with its severity,
// effect and remedy, for the agents, the CLI and the manual. After a change, run "make generate" to update the tables
// in docs/operations/troubleshooting.md and docs/install/preflight.md.
package problems

import (
	"cmp"

	"github.com/kithnet/kith/agentapi"
)

// Entry defines one problem code.
type Entry struct {
	Code     agentapi.Code
	Severity agentapi.Severity
	// SeverityVaries marks a code whose reports may override Severity. Meaning then states when they do.
	SeverityVaries bool
	// Meaning describes the condition in the manual, in Markdown.
	Meaning string
	// Effect and Remedy are the plain-text defaults of a report. They are empty if each report writes its own.
	Effect, Remedy string
	// Advice follows Remedy in the manual, in Markdown. It adds links, or summarizes remedies that vary by report.
	Advice string
	// AfterInstall is, for a preflight code, the code with which a running installation reports the same condition, if
	// the two differ.
	AfterInstall agentapi.Code
}

// section is a group of entries under one heading of the manual.
type section struct {
	title   string
	entries []Entry
}

// WithDefaults returns p with an empty severity, effect or remedy filled in from the catalog entry of its code. A code
// without an entry is a warning.
func WithDefaults(p agentapi.Problem) agentapi.Problem {
	e, _ := Lookup(p.Code)
	p.Severity = cmp.Or(p.Severity, e.Severity, agentapi.SeverityWarning)
	p.Effect = cmp.Or(p.Effect, e.Effect)
	p.Remedy = cmp.Or(p.Remedy, e.Remedy)
	return p
}

// Lookup returns the entry for a code that a running installation reports.
func Lookup(code agentapi.Code) (Entry, bool) {
	for _, s := range catalog {
		for _, e := range s.entries {
			if e.Code == code {
				return e, true
			}
		}
	}
	return Entry{}, false
}
