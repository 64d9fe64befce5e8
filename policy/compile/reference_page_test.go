package compile

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy/ruleset"
)

// The pages of the manual that describe the table.
const (
	referencePage = "../../docs/reference/nftables.md"
	inventoryPage = "../../docs/design/ruleset.md"
)

// referenceRows returns the cells of each table row in one section of a page, without the header.
func referenceRows(t *testing.T, path, heading string) (rows [][]string) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for line := range strings.Lines(section) {
		if strings.HasPrefix(line, "| ") {
			rows = append(rows, strings.Split(strings.Trim(line, "| \n"), " | "))
		}
	}
	if len(rows) < 3 {
		t.Fatalf("%s has no table under %q", path, heading)
	}
	return rows[2:]
}

// codeSpans returns the text between each pair of backticks.
func codeSpans(text string) (spans []string) {
	for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(text, -1) {
		spans = append(spans, m[1])
	}
	return spans
}

// namePattern converts a name on the page, with placeholders such as HASH, to a regular expression.
func namePattern(name string) *regexp.Regexp {
	const hash = `(newest)?[0-9a-f]{32}`
	const policyChain = `(admin_|baseline_)?(in|eg)_` + hash
	placeholders := strings.NewReplacer(
		"HASH", hash, "POLICY", policyChain, "GROUP", policyChain+`(_(accept|deny|pass)_`+hash+`)?`,
		"VETH", VethPrefix+`\w+`, "IP", `[0-9a-f]+`, "MTU", `\d+`, "DOMAIN", `[\w./-]+`,
	)
	return regexp.MustCompile("^" + placeholders.Replace(regexp.QuoteMeta(name)) + "$")
}

// checkSameNames checks that the documented name patterns and the actual names correspond: each actual name must match
// a pattern, and each pattern must match an actual name.
func checkSameNames(t *testing.T, kind string, documented, actual []string) {
	t.Helper()
	for _, name := range documented {
		pattern := namePattern(name)
		if !slices.ContainsFunc(actual, pattern.MatchString) {
			t.Errorf("the page names the %s %s, which the compiler does not emit", kind, name)
		}
		actual = slices.DeleteFunc(actual, pattern.MatchString)
	}
	for _, name := range actual {
		t.Errorf("the page lacks the %s %s", kind, name)
	}
}

// documentedObjects returns the chains and sets that the pages define.
func documentedObjects(t *testing.T) (chains, sets []string) {
	t.Helper()
	for _, row := range slices.Concat(referenceRows(t, referencePage, "Hooks and priorities"), referenceRows(t, inventoryPage, "Fixed chains")) {
		chains = append(chains, codeSpans(row[0])...)
	}
	for _, row := range referenceRows(t, inventoryPage, "Fixed sets and maps") {
		for _, name := range codeSpans(row[0]) {
			sets = append(sets, name)
			if stem, ok := strings.CutSuffix(name, "4"); ok && name != ruleset.SetLoopback {
				sets = append(sets, stem+"6")
			}
		}
	}
	for _, row := range referenceRows(t, inventoryPage, "Generated names") {
		if strings.Contains(row[1], "chain") {
			chains = append(chains, codeSpans(row[0])...)
		}
		if row[1] != "chain" {
			sets = append(sets, codeSpans(row[0])...)
		}
	}
	return chains, sets
}

func TestDocumentedChainsAndSetsMatchRuleset(t *testing.T) {
	table := allFeaturesCompiler(t, func(*Input) {}).Ruleset()
	chains, sets := documentedObjects(t)
	// A policy selects every pod of that table, so a closing pod needs another.
	in := coffeeCluster()
	in.Policies = nil
	closing := CompilerOf(in)
	closing.SetClosingPeriod(time.Minute)
	closing.Commit()
	closing.DeletePod(in.Attachments[0].Pod)
	maps.Copy(table.Chains, closing.Ruleset().Chains)
	checkSameNames(t, "chain", chains, slices.Sorted(maps.Keys(table.Chains)))
	checkSameNames(t, "set", sets, slices.Sorted(maps.Keys(table.Sets)))
	for _, row := range referenceRows(t, referencePage, "The path of one packet") {
		for _, name := range codeSpans(row[2]) {
			if !slices.Contains(chains, name) {
				t.Errorf("the packet's path names the unknown chain %s", name)
			}
		}
	}
}

func TestDocumentedHooksAndPrioritiesMatchRuleset(t *testing.T) {
	want, got := map[string]string{}, map[string]string{}
	for name, chain := range allFeaturesCompiler(t, func(*Input) {}).Ruleset().Chains {
		if h := chain.Hook; h != nil {
			want[name] = fmt.Sprint(h.Type, " ", h.Name, " ", h.Priority)
		}
	}
	for _, row := range referenceRows(t, referencePage, "Hooks and priorities") {
		got[codeSpans(row[0])[0]] = strings.Join(row[1:4], " ")
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("base chains (-compiled +documented):\n%s", d)
	}
}

func TestDocumentedDropCausesMatchRuleset(t *testing.T) {
	chainsByCause := map[string][]string{}
	for name, chain := range allFeaturesCompiler(t, func(*Input) {}).Ruleset().Chains {
		_, _, isPolicyChain := ruleset.ParseChainName(name)
		for _, r := range chain.Rules {
			if dropsOrRejects(r) && !isPolicyChain {
				chainsByCause[r.Comment] = append(chainsByCause[r.Comment], name)
			}
		}
	}
	for _, row := range referenceRows(t, referencePage, "Drop causes") {
		cause := codeSpans(row[0])[0]
		checkSameNames(t, cause+" chain", codeSpans(row[1]), chainsByCause[cause])
		delete(chainsByCause, cause)
	}
	for cause := range chainsByCause {
		t.Errorf("the page lacks the cause %q", cause)
	}
}
