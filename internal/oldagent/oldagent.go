// Package oldagent reads the messages of older agents, which lack the typed fields of current ones. No other package
// may match on an agent's text. Older CLIs do, so current agents keep the wording that this package recognizes.
package oldagent

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/agentapi"
)

// RotationReply is the start of the text output of `kith mesh rotate --local`. The first release has no other format.
const RotationReply = "The mesh goes to generation %d"

// Rotation parses the result of a command that prints a RotationReply.
func Rotation(reply []byte, execErr error) (r agentapi.Rotation, err error) {
	_, err = fmt.Sscanf(string(reply), RotationReply, &r.Generation)
	return r, cmp.Or(execErr, err)
}

// Report returns r with the typed fields that clients branch on. It does not change a current agent's report.
func Report(r agentapi.Report) agentapi.Report {
	if r.HasCauses {
		return r
	}
	if len(r.Reasons) == 1 && strings.Contains(r.Reasons[0], "kith mesh accept ") {
		r.NotReadyCause = agentapi.CauseKeyNotAccepted
	}
	r.Diagnostics = slices.Clone(r.Diagnostics)
	for i, p := range r.Diagnostics {
		if rest, found := strings.CutPrefix(p.Detail, "signing key "); found {
			r.Diagnostics[i].Subject, _, _ = strings.Cut(rest, " ")
		}
	}
	return r
}

// ProblemsOf returns the problems of an older agent's report that mention one of the pods, given as NAMESPACE/NAME.
func ProblemsOf(r *agentapi.Report, pods []string) []string {
	return slices.DeleteFunc(slices.Clone(r.Problems), func(text string) bool {
		words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" ,:;", r) })
		return !slices.ContainsFunc(pods, func(pod string) bool { return slices.Contains(words, pod) })
	})
}

// AddCauses sets the causes of an older agent's checks.
func AddCauses(checks []agentapi.Check) {
	for i, c := range checks {
		if c.Result == agentapi.CheckFailed && strings.Contains(c.Detail, "Kith drops ") {
			checks[i].Cause = agentapi.CauseDroppedByGuard
		}
	}
}

// IsRefusal reports whether the error text of an older kith-echo means that the server refused the connection.
func IsRefusal(text string) bool { return strings.HasSuffix(text, "connection refused") }

// IsUnsupported reports whether err means that a program in the agent's image is too old to understand a request.
func IsUnsupported(err error) bool {
	rejections := []string{
		"unknown flag", "flag provided but not defined", "unknown task", "unknown argument", `unknown field "coverage"`,
		`unknown field "resets"`,
	}
	return err != nil && slices.ContainsFunc(rejections, func(text string) bool { return strings.Contains(err.Error(), text) })
}

// IsBusy reports whether err means that an older CLI in the agent's image got HTTP status 429 from its agent, and did
// not retry. That CLI has no exit code for the status, and only prints it.
func IsBusy(err error) bool {
	return err != nil && strings.Contains(err.Error(), ": 429 Too Many Requests: ")
}

// LacksCommand reports whether err means that the CLI in the agent's image is too old to have a command. Every release
// quotes the command.
func LacksCommand(err error, name string) bool {
	return err != nil && strings.Contains(err.Error(), name+`"`)
}
