package testcmd

import (
	"encoding/xml"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/phrase"
)

// maxFailuresShown is the number of failed connections that the table lists per check. -o json lists all of them.
const maxFailuresShown = 4

func outcomeSymbol(o connectivity.Outcome) string {
	switch o {
	case connectivity.Passed:
		return "✓"
	case connectivity.Failed:
		return "✗"
	case connectivity.NotRun:
		return "?"
	}
	return " "
}

// PrintResult prints the summary line of a check, followed by its failures, their cause and the suggested next step.
func PrintResult(w io.Writer, r connectivity.Result) {
	summary := r.Summary
	if r.Outcome == connectivity.NotRun {
		summary = "NOT RUN: " + summary
	}
	fmt.Fprintf(w, "%s %s%s  %s\n", outcomeSymbol(r.Outcome), r.Title, strings.Repeat(" ", max(0, 42-len([]rune(r.Title)))), summary)
	for i, f := range r.Failures {
		if i == maxFailuresShown {
			fmt.Fprintf(w, "%s, which -o json lists\n", phrase.AndMore("    ", len(r.Failures)-i))
			break
		}
		fmt.Fprintf(w, "    %s\n", failureLine(f))
	}
	if r.Explanation != "" {
		fmt.Fprintf(w, "    why:  %s\n", r.Explanation)
	}
	if r.NextCommand != "" {
		fmt.Fprintf(w, "    next: %s\n", r.NextCommand)
	}
}

func failureLine(f connectivity.Failure) string {
	line := f.From
	if f.To != "" {
		line += " → " + f.To
	}
	if f.Address != "" && !strings.Contains(f.To, f.Address) {
		line += " (" + f.Address + ")"
	}
	return line + ": " + f.Observed
}

// WriteReport writes the report as JSON or JUnit XML. For the table format, it writes only the summary line.
func WriteReport(w io.Writer, format output.Format, r connectivity.Report) error {
	switch format {
	case "json":
		return format.Write(w, r)
	case "junit":
		return writeJUnit(w, r)
	}
	_, err := fmt.Fprintf(w, "\n%d passed, %d failed, %d not run, on %d nodes in %s\n", r.Count(connectivity.Passed),
		r.Count(connectivity.Failed), r.Count(connectivity.NotRun), len(r.Nodes), r.Duration.Round(time.Second))
	return err
}

// Elements of the JUnit XML format that CI systems read.
type (
	junitSuite struct {
		XMLName  xml.Name    `xml:"testsuite"`
		Name     string      `xml:"name,attr"`
		Tests    int         `xml:"tests,attr"`
		Failures int         `xml:"failures,attr"`
		Skipped  int         `xml:"skipped,attr"`
		Time     string      `xml:"time,attr"`
		Stamp    string      `xml:"timestamp,attr"`
		Cases    []junitCase `xml:"testcase"`
	}
	junitCase struct {
		Class   string        `xml:"classname,attr"`
		Name    string        `xml:"name,attr"`
		Failure *junitMessage `xml:"failure,omitempty"`
		Skipped *junitMessage `xml:"skipped,omitempty"`
		Out     string        `xml:"system-out,omitempty"`
	}
	junitMessage struct {
		Message string `xml:"message,attr"`
		Text    string `xml:",chardata"`
	}
)

func writeJUnit(w io.Writer, r connectivity.Report) error {
	suite := junitSuite{Name: "kith test", Tests: len(r.Results), Failures: r.Count(connectivity.Failed), Skipped: r.Count(connectivity.NotRun),
		Time: fmt.Sprintf("%.3f", r.Duration.Seconds()), Stamp: r.Started.UTC().Format("2006-01-02T15:04:05")}
	for _, result := range r.Results {
		var text strings.Builder
		PrintResult(&text, result)
		t := junitCase{Class: "kith.test." + result.Check, Name: result.Title}
		switch result.Outcome {
		case connectivity.Failed:
			t.Failure = &junitMessage{result.Summary, text.String()}
		case connectivity.NotRun:
			t.Skipped = &junitMessage{result.Summary, ""}
		default:
			t.Out = result.Summary
		}
		suite.Cases = append(suite.Cases, t)
	}
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	encoder := xml.NewEncoder(w)
	encoder.Indent("", "  ")
	if err := encoder.Encode(suite); err != nil {
		return err
	}
	_, err := io.WriteString(w, "\n")
	return err
}
