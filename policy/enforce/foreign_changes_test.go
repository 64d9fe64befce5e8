package enforce

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestDriftIsReportedForAnHour checks that an external change is reported as a problem for an hour, even before the
// input is complete. The enforcer's own writes, and notifications without a difference, are not reported.
func TestWhatOthersDidIsSaid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{have: compiled()}
		e, foreign := startEnforcer(t, table)
		harm := func(change func(ruleset.Ruleset)) {
			table.mu.Lock()
			table.have = applied(table.have, ruleset.Transaction{})
			change(table.have)
			table.mu.Unlock()
			foreign <- struct{}{}
			synctest.Wait()
		}
		says := func(when, want string) {
			t.Helper()
			synctest.Wait()
			got := strings.Join(e.Problems(), "; ")
			if want == "" && got != "" || !strings.Contains(got, want) {
				t.Errorf("%s: %q, want %q", when, got, want)
			}
		}
		synctest.Wait()
		harm(func(r ruleset.Ruleset) { delete(r.Chains, "forward_ingress") })
		says("before the input is complete", "once, last at 00:00:00 UTC: chain forward_ingress was deleted.")
		time.Sleep(remembered + time.Second)
		e.Update(putInput)
		e.Update(putPod)
		e.Complete()
		foreign <- struct{}{}
		e.Update(func(c *compile.Compiler) { c.PutAttachment(Attachment(testAttachment)) })
		says("after its own writes", "")
		harm(func(r ruleset.Ruleset) { clear(r.Sets[ruleset.SetPods4].Elements) })
		says("after an element went", "2 times, last at 01:00:01 UTC: element \"kith-0123456789\" . 02:00:00:00:00:01 . 10.244.1.5 of set pods4 was deleted.")
		e.Update(func(*compile.Compiler) {
			table.mu.Lock()
			defer table.mu.Unlock()
			table.have = ruleset.Ruleset{} // without a notification from Watch
		})
		says("without a notice", "2 times")
		if !e.Compare(t.Context()) || e.Compare(t.Context()) {
			t.Error("a comparison does not say whether something was wrong")
		}
		says("after a comparison", "3 times, last at 01:00:01 UTC: the whole table was deleted or switched off.")
		if got := table.have.String(); got != compiled().String() {
			t.Errorf("the table stays\n%s", got)
		}
	})
}
