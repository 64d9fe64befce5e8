package convert

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"sigs.k8s.io/yaml"
)

// Status indicates how the converted policy differs from the original. Statuses combine with the | operator.
type Status uint8

// The statuses.
const (
	Exact          Status = 0
	Wider          Status = 1
	Narrower       Status = 2
	NotConvertible Status = 4 | Wider | Narrower
)

func (s Status) String() string {
	return map[Status]string{Exact: "exact", Wider: "wider", Narrower: "narrower", Wider | Narrower: "wider and narrower", NotConvertible: "not convertible"}[s]
}

// MarshalText returns the same label as String.
func (s Status) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Finding describes one difference between a policy and its conversion. With the status Exact, it is a warning.
type Finding struct {
	File    string `json:"file"`
	Line    int    `json:"line"`
	Field   string `json:"field,omitempty"`
	Status  Status `json:"status"`
	Message string `json:"message"`
}

func (f Finding) String() string {
	label := map[Status]string{Exact: "warning: ", Wider: "wider: "}[f.Status]
	return stripUnprintable(fmt.Sprintf("%s:%d: %s", f.File, f.Line, strings.TrimPrefix(f.Field+": "+label+f.Message, ": ")))
}

// Report is the result of converting one policy.
type Report struct {
	Policy   string    `json:"policy"` // identifies the input policy by file, line, kind and name
	Status   Status    `json:"status"`
	Findings []Finding `json:"findings,omitempty"`
}

// Result is the result of converting all policies.
type Result struct {
	Status    Status   `json:"status"` // the combination of the statuses in Reports
	Reports   []Report `json:"policies"`
	Notes     []string `json:"notes,omitempty"`
	Manifests []byte   `json:"-"` // YAML for all policies that could be converted
}

// PrintReports writes the reports, the notes, and the number of policies with each status.
func (r Result) PrintReports(w io.Writer) {
	counts := map[Status]int{}
	for _, report := range r.Reports {
		counts[report.Status]++
		fmt.Fprintf(w, "%s: %s\n", report.Policy, report.Status)
		for _, finding := range report.Findings {
			fmt.Fprintln(w, "  "+finding.String())
		}
	}
	for _, note := range r.Notes {
		fmt.Fprintln(w, "note: "+note)
	}
	var totals []string
	for status := range NotConvertible + 1 {
		if counts[status] > 0 {
			totals = append(totals, fmt.Sprintf("%d %s", counts[status], status))
		}
	}
	fmt.Fprintln(w, "total: "+strings.Join(totals, ", "))
}

// MarshalJSON encodes the result with the generated policies as a list named "objects".
func (r Result) MarshalJSON() ([]byte, error) {
	objects := []json.RawMessage{}
	for _, document := range bytes.Split(append([]byte("\n"), r.Manifests...), []byte("\n---\n"))[1:] {
		object, err := yaml.YAMLToJSON(document)
		if err != nil {
			return nil, fmt.Errorf("encode policy: %w", err)
		}
		objects = append(objects, object)
	}
	type withoutMethods Result
	return json.Marshal(struct {
		withoutMethods
		Objects []json.RawMessage `json:"objects"`
	}{withoutMethods(r), objects})
}
