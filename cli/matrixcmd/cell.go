package matrixcmd

import (
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// jsonCell is the JSON and YAML form of one cell of the connectivity matrix.
type jsonCell struct {
	From     string `json:"from"`
	To       string `json:"to"`
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol"`
	Family   string `json:"family,omitempty"` // set only if IPv4 and IPv6 have different verdicts
	// Hairpin marks an extra cell for a pod that connects to itself through a Service. Such a cell appears only if its
	// verdict differs from that of the direct connection.
	Hairpin bool   `json:"hairpin,omitempty"`
	Verdict string `json:"verdict,omitempty"`
	// set only if the verdict differs from the --expect file: allow, deny, or none if no line matches
	Expected string        `json:"expected,omitempty"`
	Ingress  *jsonDecision `json:"ingress,omitempty"`
	Egress   *jsonDecision `json:"egress,omitempty"`
	// OmittedKinds names Kith's kinds in the input that were not evaluated. Every cell has the list, because the output
	// has no enclosing object.
	OmittedKinds []string `json:"omittedKinds,omitempty"`
}

// jsonDecision is the ingress or egress decision of a cell. Tier, Policy and Rule are null if no tier or rule decided.
type jsonDecision struct {
	Verdict string  `json:"verdict"`
	Tier    *string `json:"tier"`
	Policy  *string `json:"policy"`
	Rule    *int    `json:"rule"`
	Reason  string  `json:"reason"`
}

func newCell(c matrix.Cell, omittedKinds []string) jsonCell {
	v := c.Verdict()
	ingress, egress := newDecision(v.Ingress), newDecision(v.Egress)
	return jsonCell{
		From: c.From.Name, To: c.To.Name, Port: c.Flow.Port, Protocol: c.Flow.Protocol.String(), Family: c.Family,
		Hairpin: c.Flow.Hairpin, Verdict: output.Verdict(c.Allowed).String(), Ingress: &ingress, Egress: &egress,
		OmittedKinds: omittedKinds,
	}
}

func newDecision(d policy.Decision) jsonDecision {
	out := jsonDecision{Verdict: output.Verdict(d.Allowed).String(), Reason: d.Reason}
	if d.Tier != "" {
		out.Tier = &d.Tier
	}
	if d.Policy != (policy.Name{}) {
		name := d.Policy.String()
		out.Policy, out.Rule = &name, &d.Rule
	}
	return out
}

// writeCells writes cells as a JSON or YAML list. It streams them, because a matrix can be very large.
func writeCells(w io.Writer, format output.Format, cells iter.Seq[jsonCell]) error {
	if format == "yaml" {
		return output.Buffered(w, func(out io.Writer) error { return writeYAML(out, cells) })
	}
	return output.Buffered(w, func(out io.Writer) error { return writeJSON(out, cells) })
}

// writeJSON writes a JSON array with one cell per line.
func writeJSON(out io.Writer, cells iter.Seq[jsonCell]) error {
	separator := "[\n"
	for c := range cells {
		text, err := json.Marshal(c)
		if err != nil {
			return fmt.Errorf("write cell: %w", err)
		}
		if _, err := fmt.Fprintf(out, "%s%s", separator, text); err != nil {
			return fmt.Errorf("write: %w", err)
		}
		separator = ",\n"
	}
	if separator == "[\n" {
		_, _ = io.WriteString(out, "[")
	}
	_, err := io.WriteString(out, "\n]\n")
	return err
}

// writeYAML writes each cell as a one-element YAML list. Concatenated, they form a single list.
func writeYAML(out io.Writer, cells iter.Seq[jsonCell]) error {
	empty := true
	for c := range cells {
		text, err := yaml.Marshal([]jsonCell{c})
		if err != nil {
			return fmt.Errorf("write cell: %w", err)
		}
		if _, err := out.Write(text); err != nil {
			return fmt.Errorf("write: %w", err)
		}
		empty = false
	}
	if empty {
		_, err := io.WriteString(out, "[]\n")
		return err
	}
	return nil
}

// writeList writes a line for each cell, in the form that --expect reads.
func writeList(w io.Writer, cells iter.Seq[matrix.Cell]) error {
	return output.Buffered(w, func(out io.Writer) error {
		for c := range cells {
			if _, err := io.WriteString(out, listLine(c)+"\n"); err != nil {
				return fmt.Errorf("write: %w", err)
			}
		}
		return nil
	})
}

func listLine(c matrix.Cell) string {
	p := matrix.Port{Protocol: c.Flow.Protocol, Number: c.Flow.Port}
	return strings.TrimSpace(strings.Join([]string{c.From.Name, c.To.Name, p.String(), output.Verdict(c.Allowed).String(), c.Family}, " "))
}
