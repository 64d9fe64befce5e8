package nft

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// CanLimit returns why this kernel has no rules with limits, or nil.
func CanLimit() error {
	if err := try(&expr.Limit{Type: expr.LimitTypePkts, Rate: 1, Unit: expr.LimitTimeSecond, Burst: 1, Over: true}); err != nil {
		return fmt.Errorf("nftables rate limits are unavailable (kernel option CONFIG_NFT_LIMIT, module nft_limit): %w", err)
	}
	return nil
}

// CanReset returns why this kernel has no rules that answer with a TCP reset, or nil.
func CanReset() error {
	if err := try(&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}); err != nil {
		return fmt.Errorf("nftables reject rules are unavailable (kernel option CONFIG_NFT_REJECT_INET, module nft_reject_inet): %w", err)
	}
	return nil
}

// CanReport returns why this kernel has no rules that report packets, or nil.
func CanReport() error {
	if err := CanLimit(); err != nil {
		return err // every rule that reports has a limit
	}
	if err := try(report("probe")); err != nil {
		return fmt.Errorf("packet logging is unavailable (kernel options CONFIG_NFT_LOG and CONFIG_NETFILTER_NETLINK_LOG, modules nft_log and nfnetlink_log): %w", err)
	}
	return nil
}

// try has the kernel judge a rule. A transaction with an expression that the kernel does not have would fail whole, with the
// policies in it.
func try(e expr.Any) error {
	s, err := dial(0)
	if err != nil {
		return err
	}
	defer s.conn.Close()
	return s.probe(ruleProbe(nftables.Chain{Name: "probe"}, e))
}

// judge has the kernel judge a transaction and take it back, so that nobody hears of it: at its end stands the deletion of a
// table that is not there. It returns what else was refused.
func (s *socket) judge(write func(*nftables.Conn)) error {
	conn, err := encoder(s)
	if err != nil {
		return err
	}
	write(conn)
	conn.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "kith_nowhere"})
	var f *failure
	switch err := conn.Flush(); {
	case !errors.As(err, &f):
		return fmt.Errorf("probe nftables: the test transaction was not rolled back: %w", err)
	case f.cause != nil:
		return f.cause
	case f.refused[0].index < len(f.batch)-2:
		return f.refused[0].errno
	}
	return nil
}
