package cli

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/kithnet/kith/policy/lint"
)

// The classes of mutants. A mutant with both effects counts as closing, so that a finding about the closed connection
// cannot pass for a report of the opened traffic.
const (
	closingMutants = "close a declared connection"
	openingMutants = "open traffic"
	// A deleted restriction leaves a policy that someone could have written on purpose, such as a rule with only ports.
	// Lint cannot report it without reporting working policies too, so its rate is logged and has no threshold.
	looserMutants = "open traffic by a deletion"
)

// TestLintReportsMostMutantsOfWorkingPolicies makes one slip at a time in working policies, and keeps the mutants for
// which policy.Decide gives another verdict. Each operator contributes the same maximum number of mutants to each
// application, so that neither a long policy nor an operator with many sites dominates the rates.
//
// KITH_MUTATION_SEED chooses another sample, and KITH_MUTATION_SAMPLE sets that maximum. With -v, each miss is logged.
//
//kith:slow
func TestLintReportsMostMutantsOfWorkingPolicies(t *testing.T) {
	seed, sample := mutationSetting(t, "KITH_MUTATION_SEED", 1), mutationSetting(t, "KITH_MUTATION_SAMPLE", 2)
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // with a small heap, the collector would take a third of the time
	rates := mutationRates{}
	for _, source := range mutationSources(t) {
		app := loadMutationApp(t, source)
		for _, f := range app.lint(t, app.policies) {
			t.Errorf("%s: got %s on the original, want nothing: %s", app.name, f.Code, f.Message)
		}
		for _, operator := range mutationOperators() {
			// Each pair has its own generator, so that a new application or operator leaves the other mutants as they
			// are.
			pair := fnv.New64a()
			pair.Write([]byte(app.name + operator.name))
			mutants := app.mutants(operator, rand.New(rand.NewPCG(uint64(seed), pair.Sum64())))
			app.checkSample(t, mutants, sample, rates)
		}
	}
	t.Logf("mutants that lint reports, with seed %d:\n%s", seed, rates)
	for _, class := range []string{closingMutants, openingMutants} {
		if r := rates[mutationGroup{allOperators, class}]; r.total == 0 || 4*r.reported < 3*r.total {
			t.Errorf("got findings for %d of %d mutants that %s, want at least three quarters", r.reported, r.total, class)
		}
	}
}

func mutationSetting(t *testing.T, name string, preset int) int {
	text, isSet := os.LookupEnv(name)
	if !isSet {
		return preset
	}
	value, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return value
}

// checkSample lints the first size mutants that belong to a class, and checks the suggested edits.
func (a *mutationApp) checkSample(t *testing.T, mutants []mutant, size int, rates mutationRates) {
	for _, m := range mutants {
		if size == 0 {
			return
		}
		class, evidence := a.classify(m)
		if class == "" {
			continue
		}
		if class == openingMutants && strings.HasPrefix(m.operator, "deleted ") {
			class = looserMutants
		}
		size--
		found := a.lint(t, m.policies)
		rates.add(m.operator, class, found)
		if len(found) == 0 && testing.Verbose() {
			t.Logf("missed: %s: %s", m.description, evidence)
		}
		for _, f := range found {
			if err := a.checkEdits(t, m, f, found); err != nil {
				t.Errorf("%s: %s: %s\n\twith the edits %s\n\t%v", m.description, f.Code, f.Message, compactJSON(f.Edits), err)
			}
		}
	}
}

// checkEdits returns an error unless the edits of f remove f, and keep each wanted connection that the mutant allows.
func (a *mutationApp) checkEdits(t *testing.T, m mutant, f lint.Finding, found []lint.Finding) error {
	if len(f.Edits) == 0 {
		return nil
	}
	edited, err := patchPolicies(m.policies, f.Edits)
	if err != nil {
		return err
	}
	after, err := a.readPolicies(edited)
	if err != nil {
		return err
	}
	before, _ := a.readPolicies(m.policies)
	for _, c := range slices.Concat(a.declared, a.undeclared) {
		if a.allows(before, c) && !a.allows(after, c) {
			return fmt.Errorf("got a denial of %s, want it to stay allowed", c.text)
		}
	}
	if left := a.lint(t, edited); countSameFindings(left, f) >= countSameFindings(found, f) {
		return fmt.Errorf("got the finding again among %s, want it removed", compactJSON(left))
	}
	return nil
}

// countSameFindings counts the findings with the code, object and connection of f. It ignores the message, the
// namespace and the side that denies, because an edit can change those without fixing the mistake.
func countSameFindings(all []lint.Finding, f lint.Finding) (count int) {
	key := func(f lint.Finding) string {
		text := fmt.Sprint(f.Code, f.Object.Kind, f.Object.Name)
		if c := f.Connection; c != nil {
			text += fmt.Sprint(c.From, c.To, c.Protocol, c.Port)
		}
		return text
	}
	for _, other := range all {
		if key(other) == key(f) {
			count++
		}
	}
	return count
}

const allOperators = "all operators"

type mutationGroup struct{ operator, class string }

type mutationRates map[mutationGroup]struct{ reported, total int }

func (rates mutationRates) add(operator, class string, found []lint.Finding) {
	for _, group := range []mutationGroup{{operator, class}, {allOperators, class}} {
		r := rates[group]
		r.total++
		r.reported += min(len(found), 1)
		rates[group] = r
	}
}

func (rates mutationRates) String() string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	classes := []string{closingMutants, openingMutants, looserMutants}
	fmt.Fprintf(table, "\t%s\n", strings.Join(classes, "\t"))
	for _, operator := range append(mutationOperators(), mutationOperator{name: allOperators}) {
		fmt.Fprint(table, operator.name)
		for _, class := range classes {
			r := rates[mutationGroup{operator.name, class}]
			fmt.Fprintf(table, "\t%d of %d", r.reported, r.total)
		}
		fmt.Fprintln(table)
	}
	_ = table.Flush()
	return strings.ReplaceAll(text.String(), " 0 of 0", " -     ")
}
