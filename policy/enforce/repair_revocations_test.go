package enforce

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// While the kernel lacks rules, any connection can be opened. Only a revocation without limits makes the agent scan
// all connections for those that the repaired rules deny.
func TestTableRepairRevokesAllConnections(t *testing.T) {
	deleteTable := func(table *memoryTable) {
		table.mu.Lock()
		table.current = ruleset.Ruleset{}
		table.mu.Unlock()
	}
	notify := func(table *memoryTable) { table.externalChanges <- struct{}{} }
	putPolicy := func(c *compile.Compiler) {
		p := isolating(labels.Set{})
		p.Egress = p.Ingress
		c.PutPolicy(p)
	}
	for name, test := range map[string]struct {
		disturb func(*Enforcer, *memoryTable)
		want    bool
	}{
		"deleted table":   {func(_ *Enforcer, table *memoryTable) { deleteTable(table); notify(table) }, true},
		"unchanged table": {func(_ *Enforcer, table *memoryTable) { notify(table) }, false},
		"new policy":      {func(e *Enforcer, _ *memoryTable) { e.Update(putPolicy) }, false},
		"new policy in the write that repairs": {func(e *Enforcer, table *memoryTable) {
			e.Update(func(c *compile.Compiler) { deleteTable(table); e.requestResync(); putPolicy(c) })
		}, true},
		"failed write": {func(e *Enforcer, table *memoryTable) {
			table.setApplyErr(errors.New("out of memory"))
			e.Update(putPolicy)
			synctest.Wait()
			table.setApplyErr(nil)
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table, committed := &memoryTable{externalChanges: make(chan struct{})}, make(chan compile.Revocations, 100)
				e, _ := startEnforcerWithOptions(t, table, Options{OnRevocations: func(r compile.Revocations) { committed <- r }})
				takeRevocations := func() (all []compile.Revocations) {
					for time.Sleep(time.Minute); len(committed) > 0; {
						all = append(all, <-committed)
					}
					return all
				}
				e.Update(func(c *compile.Compiler) {
					putBaseInput(c)
					putPod(c)
					c.PutAttachment(ConvertAttachment(testAttachment))
				})
				e.MarkSynced()
				takeRevocations()
				test.disturb(e, table)
				all := takeRevocations()
				if got := slices.ContainsFunc(all, func(r compile.Revocations) bool { return r.RulesChanged && !r.OnlyAffected }); got != test.want {
					t.Errorf("all connections are revoked: got %t, want %t: %+v", got, test.want, all)
				}
			})
		})
	}
}
