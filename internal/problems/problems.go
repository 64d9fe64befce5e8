// Package problems is the catalog of the problems that Kith reports. Each code is defined once, with its severity,
// scope, grace period, effect and remedy. A detector reports only a code, a cause and what it observed. After a change,
// run "make generate" to update docs/reference/problem-codes.md.
package problems

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// MaxNodesWithoutDirectDigests is the cluster size above which agents send their digests directly, unless
// policy.directDigests is false. In that case, the preflight and the agents warn.
const MaxNodesWithoutDirectDigests = 50

// rolloutStepTime is how long one step of a rollout may take, including an image pull or a reboot.
const rolloutStepTime = 3 * time.Minute

// Scope says what a problem belongs to, which decides who writes its Event.
type Scope int

// The scopes.
const (
	NodeScope    Scope = iota // each agent writes an Event on its Node
	ClusterScope              // all agents observe the problem, so only the leader writes an Event
	ObjectScope               // each policy or connection gets an Event of its own
)

// Entry defines one problem code.
type Entry struct {
	Code     agentapi.Code
	Severity agentapi.Severity
	// ErrorIf, WarningIf and UnknownIf are the causes that replace Severity. Meaning explains when each applies.
	ErrorIf, WarningIf, UnknownIf agentapi.Cause
	// SeverityVaries is set on a preflight entry whose check chooses the severity. Meaning explains the choice.
	SeverityVaries bool
	Scope          Scope
	// Grace is how long a fault must last to be reported. Retention is how long it stays reported after it has ended.
	Grace, Retention time.Duration
	// ErrorAfter, if set, is how long a warning with this code may last before it becomes an error.
	ErrorAfter time.Duration
	// ProtectionOnly is set if the problem concerns protection, and says nothing about the pod network or a tunnel.
	ProtectionOnly bool
	// Meaning is the Markdown description of the condition, for the manual. Links in Meaning and Advice are relative to
	// docs/reference.
	Meaning string
	// Effect and Remedy are the plain-text defaults for the fields of agentapi.Problem. They are empty if the reporting
	// code always provides its own text.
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
	e := Of(p.Code)
	p.Severity = cmp.Or(p.Severity, e.severityOf(p.Cause), agentapi.SeverityWarning)
	p.Effect = cmp.Or(p.Effect, e.Effect)
	p.Remedy = cmp.Or(p.Remedy, e.Remedy)
	return p
}

func (e Entry) severityOf(cause agentapi.Cause) agentapi.Severity {
	switch cause {
	case "": // must not match an unset field
	case e.ErrorIf:
		return agentapi.SeverityError
	case e.WarningIf:
		return agentapi.SeverityWarning
	case e.UnknownIf:
		return agentapi.SeverityUnknown
	}
	return e.Severity
}

// WithCause returns p with another cause, and with the severity of that cause.
func WithCause(p agentapi.Problem, cause agentapi.Cause) agentapi.Problem {
	p.Cause, p.Severity = cause, Of(p.Code).severityOf(cause)
	return p
}

// AfterGrace returns p with its defaults for a fault that has lasted for the given time, or nothing during its grace
// period.
func AfterGrace(lasted time.Duration, p agentapi.Problem) []agentapi.Problem {
	e := Of(p.Code)
	if lasted < e.Grace {
		return nil
	}
	if e.ErrorAfter > 0 && lasted >= e.ErrorAfter {
		p.Severity = agentapi.SeverityError
	}
	return []agentapi.Problem{WithDefaults(p)}
}

// ScopeOf returns the scope of p. All agents observe a warning about another node, but an error may affect only one
// pair of nodes.
func ScopeOf(p agentapi.Problem) Scope {
	if _, isNode := p.NodeName(); isNode && p.Severity == agentapi.SeverityWarning {
		return ClusterScope
	}
	return Of(p.Code).Scope
}

// IsNetworkError reports whether p is an error that may affect the pod network, and not only protection.
func IsNetworkError(p agentapi.Problem) bool {
	return p.Severity == agentapi.SeverityError && !Of(p.Code).ProtectionOnly
}

// Of returns the entry for a code that a running installation reports, or the zero value for any other code.
func Of(code agentapi.Code) Entry {
	for _, s := range catalog {
		for _, e := range s.entries {
			if e.Code == code {
				return e
			}
		}
	}
	return Entry{}
}
