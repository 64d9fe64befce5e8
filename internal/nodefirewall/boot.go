package nodefirewall

import (
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxBootLease limits the management lease after a boot, because the operator's IP may have changed while the node was
// off.
const maxBootLease = 10 * time.Minute

// BootScript returns input for nft -f that restores [Table] at boot, or "" if no object is permanent. No rule depends
// on the clock, which may be wrong at boot, or logs, because no agent reads the log yet.
//
// A dump of the kernel's table cannot replace this script: the dump has the owner flag, so its table disappears when
// nft exits.
func BootScript(in Input, lease time.Duration) string {
	in.Objects = permanentObjects(in.Objects, in.Now)
	if len(in.Objects) == 0 {
		return ""
	}
	in.Logging, in.Network.LostNodes = Logging{}, nil
	table := Compile(in)
	for _, chain := range table.Chains { // nft 0.9.8 cannot parse the shortcuts, and no verdict depends on them
		chain.Rules = slices.DeleteFunc(chain.Rules, func(r ruleset.Rule) bool { return r.Comment == ruleset.ShortcutComment })
	}
	// The script first deletes the table, because the host's own configuration may have restored an older copy.
	script := fmt.Sprintf("add table inet %[1]s\ndelete table inet %[1]s\n", Table) + table.AsTable(Table)
	if Enforced(in.Objects, in.Network, in.Now).Restricted {
		script += fmt.Sprintf("add element inet %s %s { %d timeout %.0fs }\n", Table, LeaseSet, identity.TCP, min(lease, maxBootLease).Seconds())
	}
	return script
}

// permanentObjects returns the objects that are enforced with no end time, without their start times. During a trial,
// the suspended version is the permanent one.
func permanentObjects(all []Object, now time.Time) (permanent []Object) {
	for _, o := range all {
		if !o.Audit && o.Window.Until.IsZero() && (o.Suspended || o.Window.Covers(now)) {
			o.Window = policy.Term{}
			permanent = append(permanent, o)
		}
	}
	return permanent
}
