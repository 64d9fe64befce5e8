package enforce

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestDriftIsReportedForAnHour checks that a change of the table by another process is reported as a problem for an
// hour, even before the watches have synced. The enforcer's own writes are not reported, and neither are notifications
// after which the table is unchanged.
func TestDriftIsReportedForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{current: rulesetWithTestPod()}
		e, externalChanges := startEnforcer(t, table)
		tamper := func(change func(ruleset.Ruleset)) {
			table.mu.Lock()
			table.current = applyTransaction(table.current, ruleset.Transaction{})
			change(table.current)
			table.mu.Unlock()
			externalChanges <- struct{}{}
			synctest.Wait()
		}
		expectProblem := func(when, want string) {
			t.Helper()
			synctest.Wait()
			got := strings.Join(agentapi.ProblemTexts(e.Problems()), "; ")
			if want == "" && got != "" || !strings.Contains(got, want) {
				t.Errorf("%s: %q, want %q", when, got, want)
			}
		}
		synctest.Wait()
		tamper(func(r ruleset.Ruleset) { delete(r.Chains, "forward_ingress") })
		expectProblem("before the input is complete", "once, last at 00:00:00 UTC: chain forward_ingress was deleted.")
		time.Sleep(time.Hour + time.Second)
		e.Update(putBaseInput)
		e.Update(putPod)
		e.MarkSynced()
		externalChanges <- struct{}{}
		e.Update(func(c *compile.Compiler) { c.PutAttachment(ConvertAttachment(testAttachment)) })
		expectProblem("after its own writes", "")
		tamper(func(r ruleset.Ruleset) { clear(r.Sets[ruleset.SetPods4].Elements) })
		expectProblem("after an element went", "2 times, last at 01:00:01 UTC: element \"kith-0123456789\" . 02:00:00:00:00:01 . 10.244.1.5 of set pods4 was deleted.")
		e.Update(func(*compile.Compiler) {
			table.mu.Lock()
			defer table.mu.Unlock()
			table.current = ruleset.Ruleset{} // delete the table without sending a notification through Watch
		})
		expectProblem("without a notice", "2 times")
		if !e.Resync(t.Context()) || e.Resync(t.Context()) {
			t.Error("Compare: want true for the first call and false for the second")
		}
		expectProblem("after a comparison", "3 times, last at 01:00:01 UTC: the whole table was deleted or switched off.")
		if got := table.current.String(); got != rulesetWithTestPod().String() {
			t.Errorf("the table was not repaired:\n%s", got)
		}
	})
}
