package hostport

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"

	"github.com/kithnet/kith/internal/linux/netwalk"
)

// Delete deletes the rules that portmap's iptables-nft or nftables backend wrote for a container in a network. ips
// are the container's IPs there, if they are known. Delete does not change iptables-legacy, whose tables only a program
// with the node's xtables lock can safely replace.
func Delete(network, containerID string, ips []netip.Addr) (err error) {
	conn, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	defer func() { err = errors.Join(err, conn.CloseLasting()) }()
	r := chainReader{conn: conn}
	deleteRules := func(k chainKey, selected func(*nftables.Rule) bool) {
		for _, rule := range r.rules(k) {
			if selected(rule) {
				r.err = errors.Join(r.err, conn.DelRule(rule))
			}
		}
	}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		if name := portmapChain(network, containerID); len(r.rules(chainKey{family, "nat", name})) > 0 {
			deleteRules(chainKey{family, "nat", "CNI-HOSTPORT-DNAT"}, func(rule *nftables.Rule) bool { return jumpsTo(rule, name) })
			chain := &nftables.Chain{Table: &nftables.Table{Family: family, Name: "nat"}, Name: name}
			conn.FlushChain(chain)
			conn.DelChain(chain)
		}
		for _, name := range []string{"hostports", "hostip_hostports", "masquerading"} {
			deleteRules(chainKey{family, "cni_hostport", name}, func(rule *nftables.Rule) bool {
				// The comment names no network, and the container may have an attachment in another one.
				comment, _ := userdata.GetString(rule.UserData, userdata.TypeComment)
				return comment == containerID && (len(ips) == 0 || mentionsAny(rule, ips))
			})
		}
	}
	if r.err != nil {
		return r.err
	}
	return conn.Flush()
}

func jumpsTo(rule *nftables.Rule, chain string) bool {
	return slices.ContainsFunc(rule.Exprs, func(e expr.Any) bool { v, ok := e.(*expr.Verdict); return ok && v.Chain == chain })
}

// mentionsAny reports whether a rule matches one of the IPs, or translates to it.
func mentionsAny(rule *nftables.Rule, ips []netip.Addr) bool {
	return slices.ContainsFunc(rule.Exprs, func(e expr.Any) bool {
		var ip netip.Addr
		switch e := e.(type) {
		case *expr.Immediate:
			ip, _ = netip.AddrFromSlice(e.Data)
		case *expr.Cmp:
			ip, _ = netip.AddrFromSlice(e.Data)
		}
		return slices.Contains(ips, ip)
	})
}

// RemainingTargets returns the pod IPs of the host port rules that can outlast Delete: those in iptables-legacy, and
// those in kith_hostports, which the next Sync deletes.
func RemainingTargets() ([]netip.Addr, error) {
	ips, legacyErr := netwalk.LegacyDNATTargets(portmapChainPrefix, crioChainPrefix)
	r := chainReader{conn: &nftables.Conn{}, cache: map[chainKey][]string{}}
	for _, comment := range r.ruleComments(chainKey{nftables.TableFamilyINet, tableName, "prerouting"}) {
		_, text, _ := strings.Cut(comment, " to ")
		if target, err := netip.ParseAddrPort(text); err == nil {
			ips = append(ips, target.Addr())
		}
	}
	return ips, errors.Join(legacyErr, r.err)
}

// LegacyContainers returns the IDs of a network's containers for which portmap has rules in iptables-legacy. It ignores
// the errors that RemainingTargets reports.
func LegacyContainers(network string) (ids []string) {
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		table, _ := netwalk.LegacyNATTable(uint8(family))
		for _, rest := range bytes.Split(table, fmt.Appendf(nil, `dnat name: %q id: "`, network))[1:] {
			id, _, _ := bytes.Cut(rest, []byte(`"`))
			ids = append(ids, string(id))
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
