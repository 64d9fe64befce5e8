package kube

import (
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// WindowFieldPrefix is the common prefix of the field paths of the enforce-from and enforce-until annotations.
const WindowFieldPrefix = "metadata.annotations.kith.network/enforce-"

// maxTimestampBytes limits how many bytes of an enforce-from or enforce-until value are cached and quoted in an error
// message.
const maxTimestampBytes = 64

// relevantAnnotations returns only the annotations that Translate reads. To bound memory use, it truncates their values
// to the length that an error message would quote.
func relevantAnnotations(all map[string]string) map[string]string {
	var kept map[string]string
	keep := func(key, text string) {
		if kept == nil {
			kept = map[string]string{}
		}
		kept[key] = text
	}
	if mode, present := identity.ModeOf(all); present {
		keep(identity.ModeKey, mode)
	}
	for _, key := range []string{policy.EnforceFromKey, policy.EnforceUntilKey, policy.TrialKey} {
		if text, present := all[key]; present {
			keep(key, strings.Clone(text[:min(len(text), maxTimestampBytes)]))
		}
	}
	return kept
}

// parseEnforcementWindow parses a policy's enforce-from and enforce-until annotations. If they are invalid, it records
// a problem and returns an unbounded window, so that the policy is always enforced.
func (t *translator) parseEnforcementWindow(annotations map[string]string) policy.EnforcementWindow {
	valid := true
	read := func(key string) time.Time {
		text, present := annotations[key]
		if !present {
			return time.Time{}
		}
		at, ok := policy.ParseTime(text)
		if !ok {
			valid = false
			text = strings.ToValidUTF8(text[:min(len(text), maxTimestampBytes)], "")
			t.addProblem("metadata.annotations."+key, "use a time such as 2026-01-31T16:00:00Z, or remove the annotation", "%q is not a time: the policy is enforced all the time", text)
		}
		return at
	}
	window := policy.EnforcementWindow{From: read(policy.EnforceFromKey), Until: read(policy.EnforceUntilKey)}
	if !valid {
		return policy.EnforcementWindow{}
	}
	if !window.Until.IsZero() && !window.From.Before(window.Until) {
		t.addProblem("metadata.annotations."+policy.EnforceUntilKey, "use a later time, or remove the annotation", "the end time is not after the start time: the policy is enforced all the time")
		return policy.EnforcementWindow{}
	}
	return window
}
