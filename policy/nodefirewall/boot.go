package nodefirewall

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// bootRulesLifetime limits the saved firewall, because the IPs of the other nodes and of the operator may have changed
// while the node was off.
const bootRulesLifetime = 10 * time.Minute

// BootSet exists only in the saved firewall. It holds every protocol number with a timeout, after which the table
// accepts all packets. A rule can follow a timeout only by looking up a field of the packet.
const BootSet = "boot_lifetime"

// BootScript returns input for nft -f that restores [Table] at boot, or "" if no object is permanent. No rule depends
// on the clock, which may be wrong at boot, or logs, because no agent reads the log yet.
//
// A dump of the kernel's table cannot replace this script: the dump has the owner flag, so its table disappears when
// nft exits.
func BootScript(in Input, reopenAfter time.Duration) string {
	in.Firewalls = permanentObjects(in.Firewalls, in.Now)
	if len(in.Firewalls) == 0 {
		return ""
	}
	in.Logging, in.Network.UnresponsiveNATNodes = Logging{}, nil
	table := Compile(in)
	tableBuilder{table}.addDynamicSet(BootSet, ruleset.L4Proto)
	hasExpired := when(ruleset.Lookup{Fields: []ruleset.Field{ruleset.L4Proto}, Op: ruleset.NotEqual, Set: BootSet})
	for _, chain := range table.Chains {
		// nft 0.9.8 cannot parse the shortcuts, and no verdict depends on them
		chain.Rules = slices.DeleteFunc(chain.Rules, func(r ruleset.Rule) bool { return r.Comment == ruleset.ShortcutComment })
		if chain.Hook != nil {
			chain.Rules = append(hasExpired.accept(), chain.Rules...)
		}
	}
	// The script first deletes the table, because the host's own configuration may have restored an older copy.
	script := fmt.Sprintf("add table inet %[1]s\ndelete table inet %[1]s\n", Table) + table.AsTable(Table)
	protocols := make([]string, 256)
	for number := range protocols {
		protocols[number] = fmt.Sprintf("%d timeout %.0fs", number, bootRulesLifetime.Seconds())
	}
	script += fmt.Sprintf("add element inet %s %s { %s }\n", Table, BootSet, strings.Join(protocols, ", "))
	if Enforced(in.Firewalls, in.Network, in.Now).Restricted {
		script += fmt.Sprintf("add element inet %s %s { %d timeout %.0fs }\n", Table, ReopenTimerSet, identity.TCP, min(reopenAfter, bootRulesLifetime).Seconds())
	}
	return script
}

// permanentObjects returns the objects that are enforced with no end time, without their start times. During a trial,
// the suspended version is the permanent one.
func permanentObjects(all []NodeFirewall, now time.Time) (permanent []NodeFirewall) {
	for _, o := range all {
		if !o.Audit && o.Window.Until.IsZero() && (o.Suspended || o.Window.Contains(now)) {
			o.Window = policy.EnforcementWindow{}
			permanent = append(permanent, o)
		}
	}
	return permanent
}
