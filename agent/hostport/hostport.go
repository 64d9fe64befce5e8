// Package hostport restores host ports whose NAT rules were deleted, for example by `nft flush ruleset`. The portmap
// plugin, or CRI-O in its place, writes those rules only once per sandbox, with tools of the node that the agent cannot
// run. The package also deletes the rules that portmap has left for a pod that no longer exists.
//
// Input: the host ports that must be forwarded. Output: equivalent rules in the table inet kith_hostports, for the host
// ports that are missing from the tables of portmap and CRI-O.
//
// Invariants:
//   - The table exists only while it is needed.
//   - Its chains run after those of portmap and CRI-O, so a new pod's rules take precedence.
//   - Nothing is written if nothing differs.
//   - Sync only reads the tables of portmap and CRI-O.
package hostport

import (
	"bytes"
	"crypto/sha512"
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/internal/linux/netwalk"
)

const (
	tableName = "kith_hostports"
	// The prefixes of the chains in which the iptables backends of portmap and CRI-O translate host ports.
	portmapChainPrefix, crioChainPrefix = "CNI-DN-", "KUBE-HP-"
	// portsPerTransaction is how many host ports one nftables transaction adds. It is limited because the kernel echoes
	// every rule, and the replies must fit the netlink socket's buffer.
	portsPerTransaction = 16
)

// Sync updates the table kith_hostports in the calling thread's network namespace, so that it has rules for the forwards
// whose original rules are missing. restored is the number of host ports in the table if Sync rewrote it, and else zero.
// needsPolling is true if some rules are in iptables-legacy, because the kernel sends no event when they are deleted.
func Sync(forwards []localpod.PortForward) (restored int, needsPolling bool, err error) {
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(c *netlink.Conn) error { return c.SetReadBuffer(1 << 20) }))
	if err != nil {
		return 0, false, fmt.Errorf("open nftables: %w", err)
	}
	defer func() { err = errors.Join(err, conn.CloseLasting()) }()
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	rules := chainReader{conn: conn, cache: map[chainKey][]string{}, crioSandboxes: map[nftables.TableFamily][]string{}}
	current := rules.ruleComments(chainKey{table.Family, table.Name, "prerouting"})
	notInNftables := slices.DeleteFunc(slices.Clone(forwards), func(f localpod.PortForward) bool {
		return rules.hasPortmapRules(f) || rules.hasCRIORules(f)
	})
	if rules.err != nil {
		return 0, false, fmt.Errorf("read the NAT rules of host ports: %w", rules.err)
	}
	lost, err := withoutLegacyRules(notInNftables)
	if err != nil {
		return 0, false, fmt.Errorf("read iptables-legacy: %w", err)
	}
	needsPolling = len(lost) < len(notInNftables)
	unchanged := slices.EqualFunc(current, lost, func(text string, f localpod.PortForward) bool { return text == ruleComment(f) })
	if unchanged {
		return 0, needsPolling, nil
	}
	if err := replaceTable(conn, table, lost); err != nil {
		return 0, false, fmt.Errorf("write table inet %s: %w", tableName, err)
	}
	return len(lost), needsPolling, deleteUntranslatedFlows(lost)
}

// withoutLegacyRules returns the forwards that have no rules in iptables-legacy. It recognizes a rule by its
// comment, because a flush leaves the chains in place.
func withoutLegacyRules(forwards []localpod.PortForward) (lost []localpod.PortForward, err error) {
	tables := map[nftables.TableFamily][]byte{}
	for _, f := range forwards {
		family := tableFamily(f)
		if _, known := tables[family]; !known {
			tables[family], err = netwalk.LegacyNATTable(uint8(family))
			if err != nil {
				return nil, err
			}
		}
		hasPortmapRules := bytes.Contains(tables[family], fmt.Appendf(nil, "dnat name: %q id: %q", f.Network, f.ContainerID))
		if !hasPortmapRules && !hasLegacyCRIORules(tables[family], f) {
			lost = append(lost, f)
		}
	}
	return lost, nil
}

type chainKey struct {
	family       nftables.TableFamily
	table, chain string
}

// chainReader reads the comments of nftables rules. It reads each chain at most once, and collects the errors.
type chainReader struct {
	conn  *nftables.Conn
	cache map[chainKey][]string
	// crioSandboxes caches the result of readCRIOSandboxes.
	crioSandboxes map[nftables.TableFamily][]string
	err           error
}

// ruleComments returns a possibly empty comment for each rule of a chain. A missing chain has no rules.
func (r *chainReader) ruleComments(k chainKey) []string {
	all, known := r.cache[k]
	if known {
		return all
	}
	for _, rule := range r.rules(k) {
		text, _ := userdata.GetString(rule.UserData, userdata.TypeComment)
		all = append(all, text)
	}
	r.cache[k] = all
	return all
}

func (r *chainReader) rules(k chainKey) []*nftables.Rule {
	rules, err := r.conn.GetRules(&nftables.Table{Family: k.family, Name: k.table}, &nftables.Chain{Name: k.chain})
	r.err = errors.Join(r.err, err)
	return rules
}

func portmapChain(network, containerID string) string {
	return fmt.Sprintf("%s%x", portmapChainPrefix, sha512.Sum512([]byte(network+containerID)))[:28]
}

// hasPortmapRules reports whether portmap's iptables or nftables backend has rules for the container.
func (r *chainReader) hasPortmapRules(f localpod.PortForward) bool {
	chain := portmapChain(f.Network, f.ContainerID)
	return len(r.ruleComments(chainKey{tableFamily(f), "nat", chain})) > 0 ||
		slices.Contains(r.ruleComments(chainKey{tableFamily(f), "cni_hostport", "hostports"}), f.ContainerID)
}
