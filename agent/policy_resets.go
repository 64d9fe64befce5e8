package agent

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	"github.com/kithnet/kith/policy/reset"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
	resetkernel "github.com/kithnet/kith/policy/reset/kernel"
	"github.com/kithnet/kith/policy/ruleset"
)

// resetsConnections reports whether the node resets the connections of deleted pods, and those that policies deny.
func (env *environment) resetsConnections() bool { return env.cfg.Connections.ResetAfter > 0 }

// wireResets creates the controllers that reset the TCP connections which Kith ends.
func (pc *policyComponent) wireResets() {
	podCIDRs := func() []netip.Prefix {
		own, _ := pc.validatedNodes.Get(pc.node)
		return own.PodCIDRs
	}
	pc.resets = resetcontroller.NewSender(resetcontroller.SenderOptions{
		Log: pc.log, Conntrack: pc.conntrack, Attachments: pc.attachments, SendToNode: pc.sendToNode, OnReset: pc.recordReset,
		OpenProber: func() (resetcontroller.Prober, error) { return resetkernel.Open(podCIDRs(), pc.noMasquerade()) },
		NextNode: func(source, destination netip.Addr) string {
			if !supernet.AnyContains(podCIDRs(), source) {
				return ""
			}
			return pc.tunnelPeerFor(destination)
		},
	})
	pc.denialWatcher = resetcontroller.NewWatcher(resetcontroller.WatcherOptions{
		Log: pc.log, Delay: pc.cfg.Connections.ResetAfter, Conntrack: pc.conntrack,
		Rules: resetcontroller.Rules{
			Enforcer: pc.enforcer, HasPendingLabels: pc.input.HasDeferredLabels, OwnIPs: pc.conntrack.LocalIPs,
			WithheldIPs: pc.input.WithheldIPs, WithTable: withKernelTable, DomainElements: pc.learnedElements,
		},
		CatchUp: pc.catchUpPods, IsProxied: isProxied, Reset: pc.resets.Reset,
		PodsConfirmed: pc.podsConfirmed,
	})
}

// sendResets runs the sender after the first write of the rules, when the node's pod CIDRs are known. The DELs that were
// made while no agent ran may queue resets before that.
func (pc *policyComponent) sendResets(ctx context.Context) error {
	if pc.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }) != nil {
		return nil // the agent is stopping
	}
	pc.warnWithoutTCPDiag()
	return pc.resets.Run(ctx)
}

func (pc *policyComponent) warnWithoutTCPDiag() {
	if !pc.resetsConnections() {
		return
	}
	if err := sockdiag.CheckTCP(); err != nil {
		pc.log.Warn("cannot reset the TCP connections of the node's own processes; load the kernel module tcp_diag", "error", err)
	}
}

func (pc *policyComponent) onCommitted(r compile.Revocations) {
	if pc.resetsConnections() {
		pc.denialWatcher.Committed(r)
	}
}

// isProxied reports whether a socket of this node has taken the place of an end whose IP no interface has.
func isProxied(end reset.Socket) bool {
	exists, _ := sockdiag.HasTCP(end.Local, end.Remote) // without sock_diag, assume the common case
	return exists && !netwalk.HasAddress(end.Local.Addr())
}

func (pc *policyComponent) learnedElements(set string) (map[ruleset.ElementChange]time.Duration, error) {
	return pc.table.SetWriter().RemainingTimeouts(set)
}

func (pc *policyComponent) podsConfirmed() time.Time {
	return watchState(pc.watches, apiwatch.Pods).Confirmed
}

// maxPodQueries limits the pods that catchUpPods queries one by one, because a new policy may affect all nodes at once.
const maxPodQueries = 64

// catchUpPods returns nil once the kernel has the API server's current state of the given pods, their namespaces and
// their policies.
func (pc *policyComponent) catchUpPods(ctx context.Context, pods []identity.PodKey) error {
	if len(pods) > maxPodQueries {
		// The watch confirms its state once in each period.
		for start := time.Now(); pc.podsConfirmed().Before(start); {
			if !task.Sleep(ctx, time.Second) {
				return ctx.Err()
			}
		}
	}
	queries, queryCtx := errgroup.WithContext(ctx)
	queries.SetLimit(4) // pod starts share the client's rate limit
	namespaces := map[string]bool{}
	for _, pod := range pods {
		namespaces[pod.Namespace] = true
		if len(pods) <= maxPodQueries {
			queries.Go(func() error { return pc.identityWatch.CatchUpPod(queryCtx, pod) })
		}
	}
	for name := range namespaces {
		queries.Go(func() error { return pc.identityWatch.CatchUpNamespace(queryCtx, name) })
		queries.Go(func() error { return pc.policyWatch.CatchUpIn(queryCtx, name) })
	}
	queries.Go(func() error { return pc.clusterPolicyWatch.CatchUpAll(queryCtx) })
	if err := queries.Wait(); err != nil {
		return err
	}
	if pc.watches.IsStale(watchState(pc.watches, apiwatch.Nodes)) {
		return errors.New("the Nodes are stale")
	}
	return pc.input.WaitWritten(ctx)
}

// limiterTable returns the conntrack table through which CNI DEL deletes a pod's entries.
func (pc *policyComponent) limiterTable() limiter.Table {
	if !pc.resetsConnections() {
		return pc.conntrack
	}
	return resettingTable{pc.conntrack, pc.resets}
}

// resettingTable is a conntrack table that resets the peers of the pods whose entries it deletes.
type resettingTable struct {
	kernel.Table
	resets *resetcontroller.Sender
}

func (t resettingTable) DeleteByIP(addresses []netip.Addr) error {
	var peers []reset.End
	table := t.Table
	table.BeforeDelete = func(c conntrack.Connection) { peers = appendPeers(peers, c, addresses) }
	err := table.DeleteByIP(addresses)
	t.resets.Reset(reset.PodDeleted, peers)
	return err
}

// appendPeers appends the waiting ends of an entry that are not in the deleted pods. It stops at one end more than the
// sender's limit, so that the sender reports the overflow.
func appendPeers(peers []reset.End, c conntrack.Connection, deleted []netip.Addr) []reset.End {
	for _, e := range reset.WaitingEnds(c) {
		if !slices.Contains(deleted, e.Local.Addr()) && len(peers) <= resetcontroller.MaxEnds {
			peers = append(peers, e)
		}
	}
	return peers
}

// watchedGate tells the watcher of denials about each pod that is deleted.
type watchedGate struct {
	cni.Gate
	watcher *resetcontroller.Watcher
}

func (g watchedGate) Close(ctx context.Context, a cni.Attachment) error {
	g.watcher.Deleting(a.Addresses)
	return g.Gate.Close(ctx, a)
}
