package policy

import "time"

// Annotations that set the start and end of a policy's enforcement window. Outside the window, the policy is treated as
// if it were in audit mode.
const (
	FromKey  = "kith.network/enforce-from"
	UntilKey = "kith.network/enforce-until"
)

// TrialKey is the annotation that marks the objects that kith policy apply has created or suspended.
const TrialKey = "kith.network/trial"

// maxUnixSeconds is the latest time that an enforcement window can specify (in the year 2242). The kernel compares
// times as 64-bit nanosecond counts, which a much later time would overflow.
const maxUnixSeconds = 1 << 33

// Term is a policy's enforcement window, from From (inclusive) to Until (exclusive). A zero time leaves that side
// unbounded.
type Term struct{ From, Until time.Time }

// ParseTime parses the RFC 3339 value of FromKey or UntilKey. It truncates to seconds and clamps to the range that the
// kernel supports.
func ParseTime(text string) (at time.Time, ok bool) {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, false
	}
	return time.Unix(min(max(t.Unix(), 0), maxUnixSeconds), 0).UTC(), true
}

// Covers reports whether now is within the enforcement window.
func (t Term) Covers(now time.Time) bool { return !now.Before(t.From) && !t.Lapsed(now) }

// Lapsed reports whether the enforcement window has expired at now.
func (t Term) Lapsed(now time.Time) bool { return !t.Until.IsZero() && !now.Before(t.Until) }

// Ends returns the start and end of the window, omitting those that are not set.
func (t Term) Ends() (ends []time.Time) {
	for _, end := range []time.Time{t.From, t.Until} {
		if !end.IsZero() {
			ends = append(ends, end)
		}
	}
	return ends
}

// Says returns a human-readable description of the window as of now, such as "expired at …". It returns "" if the
// policy is enforced and never expires.
func (t Term) Says(now time.Time) string {
	switch {
	case t.Lapsed(now):
		return "expired at " + t.Until.Format(time.RFC3339)
	case !t.Covers(now):
		return "enforced from " + t.From.Format(time.RFC3339)
	case !t.Until.IsZero():
		return "enforced until " + t.Until.Format(time.RFC3339)
	}
	return ""
}
