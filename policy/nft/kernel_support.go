package nft

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// CheckRateLimits returns an error if the kernel does not support rate limits in nftables rules.
func CheckRateLimits() error {
	if err := probeExpr(&expr.Limit{Type: expr.LimitTypePkts, Rate: 1, Unit: expr.LimitTimeSecond, Burst: 1, Over: true}); err != nil {
		return fmt.Errorf("nftables rate limits are unavailable (kernel option CONFIG_NFT_LIMIT, module nft_limit): %w", err)
	}
	return nil
}

// CheckTCPReset returns an error if the kernel does not support rules that reject a packet with a TCP reset.
func CheckTCPReset() error {
	if err := probeExpr(&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}); err != nil {
		return fmt.Errorf("nftables reject rules are unavailable (kernel option CONFIG_NFT_REJECT_INET, module nft_reject_inet): %w", err)
	}
	return nil
}

// CheckLogging returns an error if the kernel does not support rules that log packets to NFLOG.
func CheckLogging() error {
	if err := CheckRateLimits(); err != nil {
		return err // every logging rule is rate-limited
	}
	if err := probeExpr(nflogExpr(ruleset.Log{Prefix: "probe"})); err != nil {
		return fmt.Errorf("packet logging is unavailable (kernel options CONFIG_NFT_LOG and CONFIG_NETFILTER_NETLINK_LOG, modules nft_log and nfnetlink_log): %w", err)
	}
	return nil
}

// probeExpr returns an error if the kernel rejects a rule with the expression e. Optional expressions are probed before
// use, because one unsupported expression would fail a whole transaction, including the policies in it.
func probeExpr(e expr.Any) error {
	s, err := dial(0)
	if err != nil {
		return err
	}
	defer s.conn.Close()
	return s.runProbes(ruleProbe(nftables.Chain{Name: "probe"}, e))
}

// dryRun has the kernel validate the transaction that write builds, without committing it or notifying listeners. It
// forces a rollback by ending the batch with the deletion of a nonexistent table, and returns the first other error.
func (s *socket) dryRun(write func(*nftables.Conn)) error {
	conn, err := newEncoder(s)
	if err != nil {
		return err
	}
	write(conn)
	conn.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "kith_nowhere"})
	var f *batchError
	switch err := conn.Flush(); {
	case !errors.As(err, &f):
		return fmt.Errorf("probe nftables: the test transaction was not rolled back: %w", err)
	case f.cause != nil:
		return f.cause
	case f.rejected[0].index < len(f.batch)-2:
		return f.rejected[0].errno
	}
	return nil
}
