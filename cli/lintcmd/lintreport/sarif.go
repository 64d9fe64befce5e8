package lintreport

import (
	"math"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/lint"
)

type object = map[string]any

// sarif returns a report as a log in SARIF 2.1.0.
func sarif(r lint.Report) object {
	rules, results, notifications := []object{}, []object{}, []object{}
	for _, c := range lint.Checks() {
		rules = append(rules, object{
			"id": c.Code, "shortDescription": sarifMessage(c.Summary), "fullDescription": sarifMessage(c.Summary),
			"help": object{"text": sarifMessage(c.Details)["text"], "markdown": c.Details},
		})
	}
	for _, f := range slices.Concat(r.Findings, r.Warnings) {
		level := "warning"
		if f.Code.IsWarning() {
			level = "note" // code scanning can be set to fail on the level of the findings
		}
		location := object{
			"logicalLocations": []object{{"fullyQualifiedName": f.Object.String(), "kind": "resource"}},
			"physicalLocation": object{"artifactLocation": object{"uri": artifactURI(f.Location)}, "region": object{"startLine": max(f.Line, 1)}},
		}
		results = append(results, object{"ruleId": f.Code, "level": level, "message": sarifMessage(body(f, "", math.MaxInt)), "locations": []object{location}})
	}
	if text := failureReason(r); text != "" {
		notifications = append(notifications, object{"level": "error", "message": sarifMessage(text)})
	} else if r.Policies == 0 {
		notifications = append(notifications, object{"level": "warning", "message": sarifMessage(summary(r))})
	}
	for _, f := range r.PossibleDenials {
		notifications = append(notifications, object{"level": "warning", "message": sarifMessage("Possible denial: " + possibleDenial(f))})
	}
	for _, text := range r.SkippedChecks {
		notifications = append(notifications, object{"level": "note", "message": sarifMessage("Unknown, and not checked: " + text + "\n")})
	}
	// GitHub discards the results of an unsuccessful run. That is right only if no policy was checked, because an empty
	// log would close all alerts.
	isSuccessful := r.Policies > 0 || failureReason(r) == ""
	return object{"$schema": "https://json.schemastore.org/sarif-2.1.0.json", "version": "2.1.0", "runs": []object{{
		"tool":        object{"driver": object{"name": "kith policy lint", "rules": rules}},
		"invocations": []object{{"executionSuccessful": isSuccessful, "toolExecutionNotifications": notifications}},
		"results":     results,
	}}}
}

// artifactURI returns the URI of a location's file. GitHub rejects a whole log if a result has none, but does not
// require the file to exist, so an object from a cluster gets the path cluster/NAMESPACE/KIND/NAME.
func artifactURI(l lint.Location) string {
	uri := url.URL{Path: filepath.ToSlash(filepath.Clean(l.File))}
	switch {
	case l.File == "":
		uri.Path = path.Join("cluster", l.Object.Namespace, l.Object.Kind, l.Object.Name)
	case filepath.IsAbs(l.File):
		uri.Scheme = "file"
	}
	return uri.String()
}

// sarifMessage returns a message without placeholders or links. SARIF reads {0} as a placeholder unless its braces are
// doubled (section 3.11.5), and [text](target) as a link even in plain text (section 3.11.6).
func sarifMessage(text string) object {
	return object{"text": strings.NewReplacer("{", "{{", "}", "}}", "](", "] (").Replace(strings.TrimSpace(text))}
}
