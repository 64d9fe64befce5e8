// Package problems is the catalog of the problems that Kith reports. Each code is defined once, with its severity,
// effect and remedy, for the agents, the CLI and the manual. After a change, run "make generate" to update the tables
// in docs/reference/problem-codes.md.
package problems

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/agentapi"
)

// MaxNodesWithoutDirectDigests is the cluster size above which agents send their digests directly, unless
// policy.directDigests is false. In that case, the preflight and the agents warn.
const MaxNodesWithoutDirectDigests = 50

// rolloutStepTime is how long one step of a rollout may take, including an image pull or a reboot.
const rolloutStepTime = 3 * time.Minute

// Entry defines one problem code.
type Entry struct {
	Code     agentapi.Code
	Severity agentapi.Severity
	// SeverityVaries is set if a report may override Severity. Meaning must then explain which severity applies when.
	SeverityVaries bool
	// ErrorAfter, if set, is how long a warning with this code may last before an [Escalator] makes it an error.
	ErrorAfter time.Duration
	// ProtectionOnly is set if the problem concerns protection, and says nothing about the pod network or a tunnel.
	ProtectionOnly bool
	// Meaning is the Markdown description of the condition, for the manual. Links in Meaning and Advice are relative to
	// docs/reference.
	Meaning string
	// Effect and Remedy are the plain-text defaults for the fields of agentapi.Problem. They are empty if the reporting
	// code always provides its own text. The manual omits Effect, because every report prints it.
	Effect, Remedy string
	// Advice is Markdown that appears only in the manual, after Remedy. It adds links, or summarizes remedies that vary
	// by report.
	Advice string
	// AfterInstall is set on a preflight entry if a running installation reports the same condition under a different
	// code. It is that code.
	AfterInstall agentapi.Code
}

// docSection is a group of entries under one heading of the manual.
type docSection struct {
	title   string
	entries []Entry
}

// WithDefaults fills in p's severity, effect and remedy from the catalog entry of its code, where they are empty. If
// the code has no entry, the severity defaults to warning.
func WithDefaults(p agentapi.Problem) agentapi.Problem {
	e, _ := Lookup(p.Code)
	p.Severity = cmp.Or(p.Severity, e.Severity, agentapi.SeverityWarning)
	p.Effect = cmp.Or(p.Effect, e.Effect)
	p.Remedy = cmp.Or(p.Remedy, e.Remedy)
	return p
}

// IsNetworkError reports whether p is an error that may affect the pod network, and not only protection.
func IsNetworkError(p agentapi.Problem) bool {
	e, _ := Lookup(p.Code)
	return p.Severity == agentapi.SeverityError && !e.ProtectionOnly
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
