package lintreport

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

func TestSARIFLocatesEveryResultAndDoublesBraces(t *testing.T) {
	web := lint.Object{Kind: "Deployment", Namespace: "shop", Name: "web"}
	for want, at := range map[string]lint.Location{
		`{"uri":"cluster/shop/Deployment/web"},"region":{"startLine":1}`: {Object: web},
		`{"uri":"standard%20input"},"region":{"startLine":7}`:            {Object: web, File: "standard input", Line: 7},
		`{"uri":"deploy/web.yaml"},"region":{"startLine":7}`:             {Object: web, File: "./deploy/web.yaml", Line: 7},
	} {
		got, err := json.Marshal(sarif(lint.Report{Findings: []lint.Finding{{Location: at, Message: "pods {app=web}"}}, SkippedChecks: []string{"{0}"}}))
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{`"physicalLocation":{"artifactLocation":` + want, "pods {{app=web}}", "checked: {{0}}"} {
			if !strings.Contains(string(got), want) {
				t.Errorf("%+v: got a log without %s", at, want)
			}
		}
	}
}

func TestSARIFReportsAFailedRunOnlyIfNoPolicyWasChecked(t *testing.T) {
	for policies, outcome := range []string{`"executionSuccessful":false`, `"executionSuccessful":true`} {
		got, err := json.Marshal(sarif(lint.Report{Policies: policies, Repository: &lint.Repository{HasInvalidPolicies: true}}))
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{outcome, `"level":"error"`} {
			if !strings.Contains(string(got), want) {
				t.Errorf("with %d valid policies: got a log without %s", policies, want)
			}
		}
	}
}
