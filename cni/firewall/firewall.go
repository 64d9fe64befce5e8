// Package firewall stops the node's other firewalls from dropping pod traffic.
//
// A packet that one base chain of the forward hook accepts can still be dropped by the next. With Docker or ufw, the
// iptables FORWARD chain drops everything that their own rules do not accept, which includes all pod traffic.
//
// The input is the name prefix of Kith's interfaces. If an iptables-nft FORWARD chain drops by default, the package
// inserts two rules at its top that accept packets from and to those interfaces. Other chains that drop by default are
// reported as problems. Network policies are enforced in a separate table and still apply.
//
// Invariants:
//   - A chain that does not drop by default is not modified.
//   - Other programs' rules are never changed or deleted.
//   - Nothing is written if both rules are in place.
//   - A flushed chain is detected through nftables notifications.
//
// Out of scope: iptables-legacy, and traffic to the node itself.
package firewall

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/task"
)

const (
	// minScanInterval is the minimum time between two scans of the nftables chains. It batches changes, because
	// firewalls change many rules in a burst.
	minScanInterval = 300 * time.Millisecond
	// retryDelay is the time until the next scan after an error, unless a notification arrives first.
	retryDelay = 5 * time.Second
)

// ruleComment is the nftables comment on the inserted rules.
const ruleComment = "kith: pods, whose policies are in table inet kith"

// Keeper keeps the other firewalls of one network namespace from dropping pod traffic, and reports the firewalls that
// it cannot fix.
type Keeper struct {
	namespaceFD     int
	ifacePrefix     string
	conn            *nftables.Conn
	notifications   *netlink.Conn
	mu              sync.Mutex
	podCIDRs        []netip.Prefix
	podCIDRsChanged bool // podCIDRs has changed since the last scan
	problems        []agentapi.Problem
	changed         task.Signal
}

// Open returns a Keeper that is subscribed to nftables notifications. namespace is the file descriptor of a network
// namespace, or 0 for the current one. prefix is the name prefix of Kith's interfaces.
func Open(namespace int, prefix string) (*Keeper, error) {
	conn, err := nftables.New(nftables.WithNetNSFd(namespace))
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	events, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: namespace})
	if err != nil {
		return nil, fmt.Errorf("subscribe to nftables notifications: %w", err)
	}
	if err := errors.Join(events.SetReadBuffer(1<<20), events.JoinGroup(unix.NFNLGRP_NFTABLES)); err != nil {
		return nil, errors.Join(fmt.Errorf("subscribe to nftables notifications: %w", err), events.Close())
	}
	return &Keeper{namespaceFD: namespace, ifacePrefix: prefix, conn: conn, notifications: events}, nil
}

// SetNetworks sets the cluster's pod CIDRs. If they have changed, it makes Run scan again.
func (k *Keeper) SetNetworks(networks []netip.Prefix) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if slices.Equal(k.podCIDRs, networks) {
		return
	}
	k.podCIDRs, k.podCIDRsChanged = slices.Clone(networks), true
	_ = k.notifications.SetReadDeadline(time.Unix(0, 1))
}

// Problems returns the text of each problem in [Keeper.Diagnostics].
func (k *Keeper) Problems() []string { return agentapi.ProblemTexts(k.Diagnostics()) }

// Diagnostics returns an error for each chain that drops all pod traffic, and a warning for each rule that drops some.
func (k *Keeper) Diagnostics() []agentapi.Problem {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.problems)
}

// Changed returns a channel that is signaled after another program may have changed its nftables chains or rules. It is
// signaled only while Run is running.
func (k *Keeper) Changed() <-chan struct{} { return k.changed.Subscribe() }

// Run calls Keep after each firewall change until ctx is canceled. It calls report whenever the problems or the error
// differ from those of the previous scan.
func (k *Keeper) Run(ctx context.Context, report func(changed []string, err error)) error {
	stop := context.AfterFunc(ctx, func() { _ = k.notifications.SetReadDeadline(time.Unix(0, 1)) })
	defer stop()
	defer k.notifications.Close()
	previous := ""
	for {
		k.changed.Notify()
		err := k.Keep()
		current := strings.Join(k.Problems(), "\n") + fmt.Sprint(err)
		if current != previous {
			report(k.Problems(), err)
		}
		previous = current
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(minScanInterval):
		}
		deadline := time.Time{}
		if err != nil {
			deadline = time.Now().Add(retryDelay)
		}
		if !k.waitForChange(ctx, deadline) {
			return nil
		}
	}
}

// waitForChange blocks until a firewall may have changed, or until the deadline if that is not zero. It returns false
// if ctx is canceled.
func (k *Keeper) waitForChange(ctx context.Context, deadline time.Time) bool {
	k.mu.Lock()
	_ = k.notifications.SetReadDeadline(deadline)
	stale := k.podCIDRsChanged
	k.mu.Unlock()
	for ctx.Err() == nil {
		if stale {
			return true
		}
		messages, err := k.notifications.Receive()
		if errors.Is(err, unix.ENOBUFS) {
			return true
		}
		if err != nil {
			return ctx.Err() == nil
		}
		for _, m := range messages {
			if isFirewallChange(uint16(m.Header.Type), m.Data) {
				return true
			}
		}
	}
	return false
}

// Keep scans all base chains that forwarded packets traverse, inserts accept rules where it can, and records the
// remaining problems. An error in one chain does not stop the scan of the others.
func (k *Keeper) Keep() error {
	k.mu.Lock()
	k.podCIDRsChanged = false
	k.mu.Unlock()
	chains, err := k.conn.ListChains()
	if err != nil {
		return fmt.Errorf("list chains: %w", err)
	}
	var found []agentapi.Problem
	var failed error
	for _, c := range chains {
		if !seesPodTraffic(c) {
			continue
		}
		problem, err := "", error(nil)
		if *c.Hooknum == *nftables.ChainHookForward {
			problem, err = k.allowPodTraffic(c, chains)
		}
		rules, errRules := k.findDropRules(c)
		for _, rule := range rules {
			found = append(found, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodeFirewallDropsPodTraffic, Severity: agentapi.SeverityWarning, Detail: rule,
			}))
		}
		if err := errors.Join(err, errRules); err != nil {
			failed = errors.Join(failed, fmt.Errorf("chain %s of table %s %s: %w", c.Name, familyName(c.Table.Family), c.Table.Name, err))
		}
		if problem != "" {
			found = append(found, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeFirewallDropsPodTraffic, Detail: problem}))
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.problems = found
	return failed
}

// allowPodTraffic inserts the accept rules into c if it is an iptables FORWARD chain that drops by default. For any
// other chain that drops pod traffic by default, it returns a description of the problem.
func (k *Keeper) allowPodTraffic(c *nftables.Chain, all []*nftables.Chain) (problem string, err error) {
	rules, err := k.readRules(c)
	if err != nil {
		return "", fmt.Errorf("list rules: %w", err)
	}
	at, dropsByDefault := findCatchAllDrop(c, rules)
	if !dropsByDefault || len(missingAcceptRules(rules[:at], k.ifacePrefix)) == 0 {
		return "", nil
	}
	if c.Table.Name == "filter" && c.Name == "FORWARD" && (c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyIPv6) {
		return "", k.insertAcceptRules(c, rules)
	}
	mentioned, err := k.tableMentionsPodCIDR(c.Table, all)
	if mentioned || err != nil {
		return "", err
	}
	return k.describeBlockingChain(c), nil
}

// insertAcceptRules puts the accept rules at the top of c, and deletes any copies further down.
func (k *Keeper) insertAcceptRules(c *nftables.Chain, rules []*nftables.Rule) error {
	for _, r := range rules {
		if isAcceptRule(r, expr.MetaKeyIIFNAME, k.ifacePrefix) || isAcceptRule(r, expr.MetaKeyOIFNAME, k.ifacePrefix) {
			if err := k.conn.DelRule(r); err != nil {
				return err
			}
		}
	}
	for _, exprs := range slices.Backward(acceptRules(k.ifacePrefix)) {
		k.conn.InsertRule(&nftables.Rule{Table: c.Table, Chain: c, Exprs: exprs, UserData: userdata.AppendString(nil, userdata.TypeComment, ruleComment)})
	}
	if err := k.conn.Flush(); err != nil {
		return fmt.Errorf("insert rules that accept pod traffic: %w", err)
	}
	return nil
}

// tableMentionsPodCIDR reports whether any rule of table t matches on a pod CIDR.
func (k *Keeper) tableMentionsPodCIDR(t *nftables.Table, all []*nftables.Chain) (bool, error) {
	k.mu.Lock()
	networks := k.podCIDRs
	k.mu.Unlock()
	for _, c := range all {
		if c.Table.Name != t.Name || c.Table.Family != t.Family {
			continue
		}
		rules, err := k.readRules(c)
		if err != nil {
			return false, err
		}
		if mentionsPodCIDR(rules, networks) {
			return true, nil
		}
	}
	return false, nil
}

// describeBlockingChain returns the problem text, with a remedy, for a chain that drops all pod traffic.
func (k *Keeper) describeBlockingChain(c *nftables.Chain) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	fix := fmt.Sprintf("add rules to that chain that accept traffic from and to the interfaces %s*", k.ifacePrefix)
	if c.Table.Name == "firewalld" {
		var sources []string
		for _, n := range k.podCIDRs {
			sources = append(sources, "--add-source="+n.String())
		}
		fix = fmt.Sprintf("run on the node: firewall-cmd --permanent --zone=trusted %s && firewall-cmd --reload", strings.Join(sources, " "))
	}
	return fmt.Sprintf("chain %s of nftables table %s %s drops forwarded packets, including pod traffic: %s", c.Name, familyName(c.Table.Family), c.Table.Name, fix)
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	case nftables.TableFamilyINet:
		return "inet"
	}
	return fmt.Sprintf("of family %d", f)
}
