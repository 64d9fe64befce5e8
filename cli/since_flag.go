package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// addSinceFlags registers --since and --since-time. Both flags set age to the age of the oldest record to use. A
// timestamp also sets start, because an age becomes inexact while the command runs.
func addSinceFlags(cmd *cobra.Command, age *time.Duration, start *time.Time) {
	setTime := func(text string) (err error) {
		if *start, err = parseTimestamp(text); err != nil {
			return err
		}
		if *age = time.Since(*start); *age < 0 {
			return fmt.Errorf("must not be in the future; it is now %s", time.Now().Format(time.RFC3339))
		}
		return nil
	}
	cmd.Flags().Func("since", "Use only flows newer than this `time`: a duration such as 10m or 7d, or a timestamp", func(text string) error {
		if d, err := parseAge(text); err == nil {
			*age, *start = d, time.Time{}
			return nil
		}
		if _, err := parseTimestamp(text); err != nil {
			return errors.New("must be a duration such as 10m or 7d, or a timestamp such as 2026-03-04T05:06:07Z")
		}
		return setTime(text)
	})
	cmd.Flags().Func("since-time", "Use only flows newer than this `timestamp`, such as 2026-03-04T05:06:07Z", setTime)
	cmd.MarkFlagsMutuallyExclusive("since", "since-time")
}

// parseAge is like time.ParseDuration, but also accepts leading days, as in 7d or 1d12h.
func parseAge(text string) (time.Duration, error) {
	number, rest, hasDays := strings.Cut(text, "d")
	days, err := strconv.ParseUint(number, 10, 16)
	if !hasDays || err != nil {
		return time.ParseDuration(text)
	}
	return time.ParseDuration(fmt.Sprintf("%dh%s", days*24, rest))
}

// parseTimestamp parses RFC 3339. Without a zone the time is local, and the seconds or the time of day may be omitted.
func parseTimestamp(text string) (time.Time, error) {
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, strings.Replace(text, " ", "T", 1), time.Local); err == nil {
			return t, nil
		}
	}
	return time.Time{}, errors.New("must be a timestamp such as 2026-03-04T05:06:07Z")
}
