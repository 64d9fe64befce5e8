package nft

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// ReadDropCounts returns, for each chain, the sum of its rules' packet counters. The counters restart when a chain is
// rewritten. A chain that does not exist has the count zero.
func ReadDropCounts(chains []string, opts ...Option) (map[string]uint64, error) {
	o := mergeOptions(opts)
	conn, err := nftables.New(nftables.WithNetNSFd(o.NamespaceFD))
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	out := map[string]uint64{}
	table := o.nftTable()
	for _, name := range chains {
		if _, again := out[name]; again {
			continue
		}
		rules, err := conn.GetRules(table, &nftables.Chain{Name: name})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("read the drop counters of chain %s: %w", name, err)
		}
		out[name] = 0
		for _, r := range rules {
			for _, e := range r.Exprs {
				if c, ok := e.(*expr.Counter); ok {
					out[name] += c.Packets
				}
			}
		}
	}
	return out, nil
}
