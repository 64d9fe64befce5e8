package nft

import (
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Print writes the table in nft syntax, followed by the rules' packet counts as comments. It only reads, so it works
// while another process owns the table. IPs learned from DNS are omitted.
func Print(ctx context.Context, w io.Writer) error { return PrintTable(ctx, w) }

// PrintTable is like Print, with options.
func PrintTable(ctx context.Context, w io.Writer, opts ...Option) error {
	r, err := OpenReader(opts...)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	t := &Table{readSocket: r.socket, nftTable: mergeOptions(opts).nftTable()}
	have := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	specs, err := t.readSets(ctx, have)
	if errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("the kernel has no table inet %s: no policy is enforced here", r.table)
	} else if err != nil {
		return err
	}
	if err := t.readChains(have, specs); err != nil {
		return err
	}
	if _, err := io.WriteString(w, have.AsTable(r.table)); err != nil {
		return err
	}
	counters, err := NewCounterReader(opts...).Read()
	if err != nil {
		return err
	}
	for _, c := range counters {
		if _, err := fmt.Fprintf(w, "# chain %s, rule with sets %q: %d packets\n", c.Chain, c.Sets, c.Packets); err != nil {
			return err
		}
	}
	return nil
}
