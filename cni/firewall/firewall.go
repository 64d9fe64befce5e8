// Package firewall stops the node's other firewalls from dropping pod traffic.
//
// A packet that one base chain of the forward hook accepts can still be dropped by the next. With Docker or ufw, the
// iptables FORWARD chain drops everything that their own rules do not accept, which includes all pod traffic.
//
// The input is the name prefix of Kith's interfaces. If an iptables-nft FORWARD chain drops by default, the package
// adds two rules that accept packets from and to those interfaces. If INPUT or OUTPUT does, it accepts Kith's own UDP
// ports on them. It reports the rules that its own rules bypass, and the rules of any table that drop some pod traffic.
// Network policies are enforced in a separate table and still apply.
//
// Invariants:
//   - A chain that does not drop by default gets no rules.
//   - Other programs' rules are never changed or deleted.
//   - Nothing is written if Kith's rules are in place.
//   - A flushed chain is detected through nftables notifications.
//
// Out of scope: iptables-legacy, and other chains that drop by default. Package firewallcheck reports them.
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
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/task"
)

const (
	// minScanInterval is the minimum time between two scans of the nftables chains. It batches changes, because
	// firewalls change many rules in a burst.
	minScanInterval = 300 * time.Millisecond
	// retryDelay is the time until the next scan after an error, unless a notification arrives first.
	retryDelay = 5 * time.Second
)

// Options configures the rules that a Reconciler adds to iptables.
type Options struct {
	// HonorForwardRules puts Kith's rules after the rules of FORWARD that drop packets, instead of at its top.
	HonorForwardRules bool
	// TunnelPorts are the UDP ports on which nodes reach each other inside the tunnel.
	TunnelPorts []uint16
}

// Reconciler keeps the other firewalls of one network namespace from dropping pod traffic, and reports the rules that
// drop some of it or no longer apply to it.
type Reconciler struct {
	// Options must not change once Run has started.
	Options Options

	namespaceFD     int
	ifacePrefix     string
	conn            *nftables.Conn
	notifications   *netlink.Conn
	mu              sync.Mutex
	podCIDRs        []netip.Prefix
	podCIDRsChanged bool // podCIDRs has changed since the last scan
	lastProblems    []agentapi.Problem
	changed         task.Signal
}

// Open returns a Reconciler that is subscribed to nftables notifications. namespace is the file descriptor of a network
// namespace, or 0 for the current one. prefix is the name prefix of Kith's interfaces.
func Open(namespace int, prefix string) (*Reconciler, error) {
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
	// These addresses are reserved as placeholders (RFC 7600 and RFC 9780), so rules are unlikely to name them.
	placeholders := []netip.Prefix{netip.MustParsePrefix("192.0.0.8/32"), netip.MustParsePrefix("100:0:0:1::/64")}
	return &Reconciler{namespaceFD: namespace, ifacePrefix: prefix, conn: conn, notifications: events, podCIDRs: placeholders}, nil
}

// SetPodCIDRs sets the cluster's pod CIDRs. If they have changed, it makes Run scan again. Before the first
// call, the Reconciler assumes that no rule names a pod's IP. Afterwards, it reports only the IP families of networks.
func (r *Reconciler) SetPodCIDRs(networks []netip.Prefix) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(r.podCIDRs, networks) {
		return
	}
	r.podCIDRs, r.podCIDRsChanged = slices.Clone(networks), true
	_ = r.notifications.SetReadDeadline(time.Unix(0, 1))
}

// problemTexts returns the text of each problem in [Reconciler.Problems].
func (r *Reconciler) problemTexts() []string { return agentapi.ProblemTexts(r.Problems()) }

// Problems returns a warning for each rule that drops some pod traffic, or that Kith's rules bypass.
func (r *Reconciler) Problems() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.lastProblems)
}

// Changed returns a channel that is signaled after another program may have changed its nftables chains or rules. It is
// signaled only while Run is running.
func (r *Reconciler) Changed() <-chan struct{} { return r.changed.Subscribe() }

// Run calls reconcile after each firewall change until ctx is canceled. It calls report whenever the problems or the
// error differ from those of the previous scan.
func (r *Reconciler) Run(ctx context.Context, report func(changed []string, err error)) error {
	stop := context.AfterFunc(ctx, func() { _ = r.notifications.SetReadDeadline(time.Unix(0, 1)) })
	defer stop()
	defer r.notifications.Close()
	previous := ""
	for {
		err := r.reconcile()
		r.changed.Notify()
		current := strings.Join(r.problemTexts(), "\n") + fmt.Sprint(err)
		if current != previous {
			report(r.problemTexts(), err)
		}
		previous = current
		if !task.Sleep(ctx, minScanInterval) {
			return nil
		}
		deadline := time.Time{}
		if err != nil {
			deadline = time.Now().Add(retryDelay)
		}
		if !r.waitForChange(ctx, deadline) {
			return nil
		}
	}
}

// waitForChange blocks until a firewall may have changed, or until the deadline if that is not zero. It returns false
// if ctx is canceled.
func (r *Reconciler) waitForChange(ctx context.Context, deadline time.Time) bool {
	r.mu.Lock()
	_ = r.notifications.SetReadDeadline(deadline)
	stale := r.podCIDRsChanged
	r.mu.Unlock()
	for ctx.Err() == nil {
		if stale {
			return true
		}
		messages, err := r.notifications.Receive()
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

// isFirewallChange reports whether an nftables notification concerns a table, chain or rule that may belong to a
// firewall. The first attribute of each such message is the table name.
func isFirewallChange(msgType uint16, data []byte) bool {
	switch msgType & 0xff {
	case unix.NFT_MSG_NEWCHAIN, unix.NFT_MSG_DELCHAIN, unix.NFT_MSG_NEWRULE, unix.NFT_MSG_DELRULE, unix.NFT_MSG_DELTABLE:
	default:
		return false
	}
	// These tables change frequently, and are not firewalls.
	ignored := []string{"kith", "kith_dns", "kith_dns_restart", "kith_firewall", "kith_offload", "kith_probe", "kube-proxy"}
	table := nfnetlink.Attributes(data[min(nfnetlink.HeaderLen, len(data)):]).Text(unix.NFTA_TABLE_NAME)
	return table != "" && !slices.Contains(ignored, table)
}

// reconcile scans all base chains, adds accept rules where it can, and records the problems.
// An error in one IP family does not stop the scan of the other.
func (r *Reconciler) reconcile() error {
	r.mu.Lock()
	podCIDRs := r.podCIDRs
	r.podCIDRsChanged = false
	r.mu.Unlock()
	found4, err4 := r.reconcileFamily(nftables.TableFamilyIPv4, netip.IPv4Unspecified(), podCIDRs)
	found6, err6 := r.reconcileFamily(nftables.TableFamilyIPv6, netip.IPv6Unspecified(), podCIDRs)
	// A rule of an inet table can apply to both families.
	found6 = slices.DeleteFunc(found6, func(p agentapi.Problem) bool { return slices.Contains(found4, p) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastProblems = append(found4, found6...)
	return errors.Join(err4, err6)
}

func (r *Reconciler) reconcileFamily(family nftables.TableFamily, unspecified netip.Addr, podCIDRs []netip.Prefix) ([]agentapi.Problem, error) {
	f, err := netwalk.OpenNftables(r.namespaceFD, unspecified)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	table := &nftables.Table{Family: family, Name: "filter"}
	for _, name := range []string{"FORWARD", "INPUT", "OUTPUT"} {
		err = errors.Join(err, r.placeAcceptRules(f, &nftables.Chain{Table: table, Name: name}))
	}
	found := r.findProblems(f, podCIDRs, netip.PrefixFrom(unspecified, 0))
	return found, errors.Join(err, f.Err())
}
