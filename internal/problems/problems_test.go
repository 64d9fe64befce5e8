package problems

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/agentapi"
)

var update = flag.Bool("update", false, "rewrite the generated part of the manual")

func TestWithDefaultsKeepsExplicitFields(t *testing.T) {
	entry := Of(agentapi.CodeNoFreeAddress)
	got := WithDefaults(agentapi.Problem{Code: entry.Code, Detail: "detail", Remedy: "Custom."})
	want := agentapi.Problem{Code: entry.Code, Severity: agentapi.SeverityError, Detail: "detail", Effect: entry.Effect, Remedy: "Custom."}
	if got != want || got.Effect == "" {
		t.Errorf("got %+v, want %+v with an effect", got, want)
	}
	if got := WithDefaults(agentapi.Problem{Code: "Unknown"}).Severity; got != agentapi.SeverityWarning {
		t.Errorf("unknown code: got severity %q, want a warning", got)
	}
}

func TestScopeDependsOnCodeAndPeer(t *testing.T) {
	for p, want := range map[agentapi.Problem]Scope{
		{Code: agentapi.CodeNoFreeAddress}:                                                        NodeScope,
		{Code: agentapi.CodeCRDMissing}:                                                           ClusterScope,
		{Code: agentapi.CodePolicyRefused}:                                                        ObjectScope,
		{Code: agentapi.CodeHubUnreachable, Object: "node hub"}:                                   ClusterScope,
		{Code: agentapi.CodeHubUnreachable, Object: "node hub", Cause: agentapi.CauseTrafficLost}: NodeScope,
	} {
		if got := ScopeOf(WithDefaults(p)); got != want {
			t.Errorf("%s with the cause %q: got scope %d, want %d", p.Code, p.Cause, got, want)
		}
	}
}

func TestCatalogEntriesAreCompleteAndUnique(t *testing.T) {
	var installed []Entry
	for _, s := range catalog {
		installed = append(installed, s.entries...)
	}
	for _, entries := range [][]Entry{installed, preflightProblems} {
		seen := map[agentapi.Code]bool{}
		for _, e := range entries {
			if seen[e.Code] {
				t.Errorf("%s is defined twice", e.Code)
			}
			seen[e.Code] = true
			if e.Severity == "" || e.Meaning == "" || e.Remedy+e.Advice == "" {
				t.Errorf("got %+v, want a severity, a meaning, and a remedy or advice", e)
			}
			if Of(e.AfterInstall).Code != e.AfterInstall {
				t.Errorf("%s refers to %s, which has no entry", e.Code, e.AfterInstall)
			}
		}
	}
}

const preflightIntroduction = "[`kith preflight`](../install/requirements.md#check-a-cluster) reports these codes. " +
	"Where the severity varies, a problem is an error unless its\ndescription calls it a warning."

func TestManualMatchesCatalog(t *testing.T) {
	var sections []string
	for _, s := range catalog {
		sections = append(sections, "## "+s.title+"\n")
		for _, e := range s.entries {
			sections = append(sections, markdownSection(string(e.Code), e))
		}
	}
	sections = append(sections, "## Preflight\n\n"+preflightIntroduction+"\n")
	for _, e := range preflightProblems {
		heading := string(e.Code)
		// GitHub and MkDocs give different anchors to a repeated heading.
		if Of(e.Code).Code != "" {
			heading += " (preflight)"
		}
		sections = append(sections, markdownSection(heading, e))
	}
	checkGenerated(t, "../../docs/reference/problem-codes.md", strings.Join(sections, "\n"))
}

func markdownSection(heading string, e Entry) string {
	sentences := func(parts ...string) string { return strings.Join(strings.Fields(strings.Join(parts, " ")), " ") }
	text := fmt.Sprintf("### %s\n\n%s\n\n- **Severity:** %s\n", heading, sentences(e.Meaning, crossReference(e)), describeSeverity(e))
	if e.Effect != "" {
		text += "- **Effect:** " + escapeMarkdown(e.Effect) + "\n"
	}
	return text + "- **Remedy:** " + sentences(escapeMarkdown(e.Remedy), e.Advice) + "\n"
}

// escapeMarkdown escapes plain text, except between backticks, where Markdown would show the backslash.
func escapeMarkdown(text string) string {
	parts := strings.Split(text, "`")
	for i := 0; i < len(parts); i += 2 {
		parts[i] = strings.NewReplacer("*", `\*`, "<", `\<`).Replace(parts[i])
	}
	return strings.Join(parts, "`")
}

func TestManualKeepsCodeSpansUnescaped(t *testing.T) {
	got := markdownSection("Code", Entry{Remedy: "Ignore kith* with `denyinterfaces kith*` on <node>."})
	if want := "Ignore kith\\* with `denyinterfaces kith*` on \\<node>."; !strings.Contains(got, want) {
		t.Errorf("got %q, want it to contain %q", got, want)
	}
}

func describeSeverity(e Entry) string {
	if e.SeverityVaries {
		return "varies"
	}
	duration := func(d time.Duration) string {
		if d%time.Minute == 0 {
			return fmt.Sprint(d.Minutes(), " min")
		}
		return fmt.Sprint(d.Seconds(), " s")
	}
	text := string(e.Severity)
	if e.Grace > 0 {
		text += " after " + duration(e.Grace)
	}
	for _, cause := range []agentapi.Cause{e.ErrorIf, e.WarningIf, e.UnknownIf} {
		if cause != "" {
			text += fmt.Sprintf("; %s if `%s`", e.severityOf(cause), cause)
		}
	}
	if e.ErrorAfter > 0 {
		text += "; error after " + duration(e.ErrorAfter)
	}
	return text
}

// crossReference returns a sentence that names the runtime code that corresponds to a preflight code, or the reverse.
// It returns "" if the entry has no counterpart with a different name.
func crossReference(e Entry) string {
	link := func(c agentapi.Code) string { return fmt.Sprintf("[`%s`](#%s)", c, strings.ToLower(string(c))) }
	if e.AfterInstall != "" {
		return fmt.Sprintf("After the installation, this is %s.", link(e.AfterInstall))
	}
	for _, p := range preflightProblems {
		if p.AfterInstall == e.Code {
			return fmt.Sprintf("The preflight calls this %s.", link(p.Code))
		}
	}
	return ""
}

// checkGenerated compares the generated part of a Markdown page, between the "begin problems" and "end problems"
// comments, with want. With -update, it rewrites that part instead.
func checkGenerated(t *testing.T, page, want string) {
	t.Helper()
	const begin, end = "<!-- begin problems -->\n", "<!-- end problems -->\n"
	want = "<!-- Generated from internal/problems by \"make generate\". Do not edit. -->\n\n" + want + "\n"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, hasBegin := strings.Cut(string(text), begin)
	got, after, hasEnd := strings.Cut(rest, end)
	if !hasBegin || !hasEnd {
		t.Fatalf("%s lacks the marker %q or %q", page, begin, end)
	}
	if *update {
		if err := os.WriteFile(page, []byte(before+begin+want+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s is stale; run make generate (-want +got):\n%s", page, diff)
	}
}
