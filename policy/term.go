package policy

import "time"

// The annotations that say from when and until when a policy is enforced. At all other times it is as one in audit mode.
const (
	FromKey  = "kith.network/enforce-from"
	UntilKey = "kith.network/enforce-until"
)

// lastSecond is the last one, since 1970, that a term can name: the kernel counts nanoseconds.
const lastSecond = 1 << 33

// Term is when a policy is enforced: from From on, and until Until. What is zero sets no end.
type Term struct{ From, Until time.Time }

// ParseTime reads what one of the annotations says, to the second.
func ParseTime(text string) (at time.Time, ok bool) {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, false
	}
	return time.Unix(min(max(t.Unix(), 0), lastSecond), 0).UTC(), true
}

// Covers says whether the policy is enforced at a time.
func (t Term) Covers(now time.Time) bool { return !now.Before(t.From) && !t.Lapsed(now) }

// Lapsed says whether the term is over.
func (t Term) Lapsed(now time.Time) bool { return !t.Until.IsZero() && !now.Before(t.Until) }

// Ends are the times at which the policy begins or ceases to be enforced.
func (t Term) Ends() (ends []time.Time) {
	for _, end := range []time.Time{t.From, t.Until} {
		if !end.IsZero() {
			ends = append(ends, end)
		}
	}
	return ends
}

// Says returns in words when the policy is enforced, as of a time; nothing if it always is.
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
