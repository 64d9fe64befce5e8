package host

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
)

// removeKithNetfilterRules deletes Kith's tables, its rules in iptables' filter table, and portmap's chains if no pod
// uses them.
func removeKithNetfilterRules() error {
	return editTables(func(t *tableEditor) {
		switch {
		case isKithTable(t.Table):
			t.conn.DelTable(t.Table)
		case t.Name == "filter":
			for _, r := range t.kithRules() {
				t.recordError(t.conn.DelRule(r))
			}
		case t.Name == "cni_hostport":
			// portmap puts the container ID in the comment of each pod's rules, so the table is unused if no rule has a
			// comment.
			if !slices.ContainsFunc(slices.Concat(t.rules("hostports"), t.rules("hostip_hostports")), func(r *nftables.Rule) bool { return ruleComment(r) != "" }) {
				t.conn.DelTable(t.Table)
			}
		case t.Name == "nat" && len(t.rules("CNI-HOSTPORT-DNAT")) == 0:
			t.deleteChains("CNI-HOSTPORT-")
		}
	})
}

func isKithTable(t *nftables.Table) bool {
	return t.Family == nftables.TableFamilyINet && (t.Name == "kith" || strings.HasPrefix(t.Name, "kith_"))
}

// kithRules returns Kith's rules in the built-in chains of iptables' filter table.
func (t *tableEditor) kithRules() []*nftables.Rule {
	all := slices.Concat(t.rules("INPUT"), t.rules("FORWARD"), t.rules("OUTPUT"))
	return slices.DeleteFunc(all, func(r *nftables.Rule) bool { return !strings.HasPrefix(ruleComment(r), "kith: ") })
}

// findKithNetfilterRules describes Kith's tables and its rules in iptables' filter table.
func findKithNetfilterRules() (found []string, err error) {
	err = editTables(func(t *tableEditor) {
		if isKithTable(t.Table) {
			found = append(found, "the nftables table "+t.Name)
		} else if t.Name == "filter" {
			for _, r := range t.kithRules() {
				found = append(found, "Kith's rule in the chain "+r.Chain.Name)
			}
		}
	})
	return slices.Compact(found), err
}

func removeFlannelNetfilterRules() error {
	return editTables(func(t *tableEditor) {
		switch t.Name {
		case "flannel-ipv4", "flannel-ipv6":
			t.conn.DelTable(t.Table)
		case "nat", "filter":
			t.deleteChains("FLANNEL-")
		}
	})
}

// tableEditor queues changes to one nftables table, and records the first error.
type tableEditor struct {
	*nftables.Table
	conn   *nftables.Conn
	chains []*nftables.Chain
	err    error
}

// editTables calls edit for each nftables table, and commits each table's changes in one transaction.
func editTables(edit func(*tableEditor)) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	tables, err := conn.ListTables()
	if err != nil {
		return fmt.Errorf("list nftables tables: %w", err)
	}
	chains, err := conn.ListChains()
	if err != nil {
		return fmt.Errorf("list nftables chains: %w", err)
	}
	for _, found := range tables {
		t := &tableEditor{Table: found, conn: conn}
		t.chains = slices.DeleteFunc(slices.Clone(chains), func(c *nftables.Chain) bool { return c.Table.Name != t.Name || c.Table.Family != t.Family })
		if edit(t); t.err == nil {
			t.err = conn.Flush()
		}
		if t.err != nil {
			return fmt.Errorf("change nftables table %s: %w", t.Name, t.err)
		}
	}
	return nil
}

func (t *tableEditor) recordError(err error) {
	if t.err == nil {
		t.err = err
	}
}

// rules returns the rules of a chain, or none if the chain does not exist.
func (t *tableEditor) rules(chain string) []*nftables.Rule {
	rules, err := t.conn.GetRules(t.Table, &nftables.Chain{Name: chain})
	t.recordError(err)
	return rules
}

// deleteChains deletes the chains whose names have the prefix, and the jumps to them. It also deletes base chains with
// policy accept that become empty, because iptables created them on demand for those jumps. If no chain remains, it
// deletes the table.
func (t *tableEditor) deleteChains(prefix string) {
	var toDelete []*nftables.Chain
	for _, c := range t.chains {
		if strings.HasPrefix(c.Name, prefix) {
			t.conn.FlushChain(c)
			toDelete = append(toDelete, c)
		}
		if c.Hooknum == nil {
			continue
		}
		rules, jumps := t.rules(c.Name), 0
		for _, r := range rules {
			if slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { v, ok := e.(*expr.Verdict); return ok && strings.HasPrefix(v.Chain, prefix) }) {
				t.recordError(t.conn.DelRule(r))
				jumps++
			}
		}
		if jumps > 0 && jumps == len(rules) && (c.Policy == nil || *c.Policy == nftables.ChainPolicyAccept) {
			toDelete = append(toDelete, c)
		}
	}
	for _, c := range toDelete {
		t.conn.DelChain(&nftables.Chain{Table: t.Table, Name: c.Name})
	}
	if len(toDelete) > 0 && len(toDelete) == len(t.chains) {
		t.conn.DelTable(t.Table)
	}
}

// ruleComment returns a rule's comment from its user data, or from the xt comment match to which iptables-restore may
// have converted it.
func ruleComment(r *nftables.Rule) string {
	for _, e := range r.Exprs {
		if match, ok := e.(*expr.Match); ok {
			if c, ok := match.Info.(*xt.Comment); ok {
				return string(*c)
			}
		}
	}
	text, _ := userdata.GetString(r.UserData, userdata.TypeComment)
	return text
}
