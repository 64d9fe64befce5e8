package lintreport

import (
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/cmd/kith/internal/lint"
)

type object = map[string]any

// sarif returns a report as a log in SARIF 2.1.0.
func sarif(r lint.Report) object {
	rules, results, notifications := []object{}, []object{}, []object{}
	for _, c := range lint.Checks() {
		rules = append(rules, object{
			"id": c.Code, "shortDescription": object{"text": c.Summary}, "fullDescription": object{"text": c.Summary},
			"help": object{"text": c.Details, "markdown": c.Details},
		})
	}
	for _, f := range slices.Concat(r.Findings, r.Warnings) {
		level := "warning"
		if f.Code.IsWarning() {
			level = "note" // code scanning can be set to fail on the level of the findings
		}
		location := object{"logicalLocations": []object{{"fullyQualifiedName": f.Object.String(), "kind": "resource"}}}
		if f.File != "" {
			uri := url.URL{Path: filepath.ToSlash(filepath.Clean(f.File))}
			if filepath.IsAbs(f.File) {
				uri.Scheme = "file"
			}
			location["physicalLocation"] = object{"artifactLocation": object{"uri": uri.String()}, "region": object{"startLine": f.Line}}
		}
		results = append(results, object{"ruleId": f.Code, "level": level, "message": sarifMessage(body(f)), "locations": []object{location}})
	}
	for _, text := range r.Unknown {
		notifications = append(notifications, object{"level": "note", "message": sarifMessage("Unknown, and not checked: " + text + "\n")})
	}
	return object{"$schema": "https://json.schemastore.org/sarif-2.1.0.json", "version": "2.1.0", "runs": []object{{
		"tool":        object{"driver": object{"name": "kith policy lint", "rules": rules}},
		"invocations": []object{{"executionSuccessful": true, "toolExecutionNotifications": notifications}},
		"results":     results,
	}}}
}

// sarifMessage returns a message without links. SARIF reads [text](target) as a link even in plain text.
func sarifMessage(text string) object {
	return object{"text": strings.ReplaceAll(strings.TrimSpace(text), "](", "] (")}
}
