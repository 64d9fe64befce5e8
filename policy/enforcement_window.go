package policy

import "time"

// Annotations that set the start and end of a policy's enforcement window. Outside the window, the policy is treated as
// if it were in audit mode.
const (
	EnforceFromKey  = "kith.network/enforce-from"
	EnforceUntilKey = "kith.network/enforce-until"
)

// TrialKey is the annotation that marks the objects that kith policy apply has created or suspended.
const TrialKey = "kith.network/trial"

// maxUnixSeconds is the latest time that an enforcement window can specify (in the year 2242). The kernel compares
// times as 64-bit nanosecond counts, which a much later time would overflow.
const maxUnixSeconds = 1 << 33

// EnforcementWindow is the period in which a policy is enforced, from From (inclusive) to Until (exclusive). A zero
// time leaves that side unbounded.
type EnforcementWindow struct{ From, Until time.Time }

// ParseTime parses the RFC 3339 value of EnforceFromKey or EnforceUntilKey. It truncates to seconds and clamps to the
// range that the kernel supports.
func ParseTime(text string) (at time.Time, ok bool) {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, false
	}
	return time.Unix(min(max(t.Unix(), 0), maxUnixSeconds), 0).UTC(), true
}

// Contains reports whether now is within the enforcement window.
func (t EnforcementWindow) Contains(now time.Time) bool {
	return !now.Before(t.From) && !t.Expired(now)
}

// Expired reports whether the enforcement window has expired at now.
func (t EnforcementWindow) Expired(now time.Time) bool {
	return !t.Until.IsZero() && !now.Before(t.Until)
}

// Boundaries returns the start and end of the window, omitting those that are not set.
func (t EnforcementWindow) Boundaries() (ends []time.Time) {
	for _, end := range []time.Time{t.From, t.Until} {
		if !end.IsZero() {
			ends = append(ends, end)
		}
	}
	return ends
}

// Describe returns a human-readable description of the window as of now, such as "expired at …". It returns "" if the
// policy is enforced and never expires.
func (t EnforcementWindow) Describe(now time.Time) string {
	switch {
	case t.Expired(now):
		return "expired at " + t.Until.Format(time.RFC3339)
	case !t.Contains(now):
		return "enforced from " + t.From.Format(time.RFC3339)
	case !t.Until.IsZero():
		return "enforced until " + t.Until.Format(time.RFC3339)
	}
	return ""
}
