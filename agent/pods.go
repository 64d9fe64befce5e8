package agent

import (
	"context"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/agent/localpod"
	localpodkube "github.com/kithnet/kith/agent/localpod/kube"
	"github.com/kithnet/kith/agent/staterecovery"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/firewall"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/pending"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
)

// podComponent owns the network attachments of the node's pods: their IPs, interfaces and host ports. It also writes
// the CNI configuration.
type podComponent struct {
	*environment
	podDeps

	links        *veth.Links
	ipam         *ipam.Store
	recovery     *staterecovery.AttachmentRecovery
	hostRepairer *repair.Repairer    // repairs the host side of the veths
	podRepairer  *repair.PodRepairer // repairs the pod side of the veths
	conflist     *conflist.Reconciler
	podWatch     *localpodkube.Watch // set by prepareWatch

	changed       task.Signal  // notified when the API's pods, the attachments or the pod CIDRs change
	checkProblems atomic.Value // []agentapi.Problem, from the latest iteration of checkPods

	startTrackerMu sync.Mutex
	startTracker   localpod.StartTracker
}

// podDeps is what podComponent needs from the rest of the agent.
type podDeps struct {
	enforcer        *enforce.Enforcer
	hostFirewalls   *firewall.Reconciler // signals firewall changes, which may have removed the NAT rules of host ports
	validatedNodes  *engine.Nodes
	notReadyReasons func() []string
	runtime         func() string // the container runtime, as the Node's status names it
	runtimeChanged  <-chan struct{}
	nodeSynced      <-chan struct{}
}

// newPodComponent opens or rebuilds the IPAM journal, and creates the repairers that restore modified veths.
func newPodComponent(env *environment, procSys string) (*podComponent, error) {
	links := veth.New(procSys)
	recovery := &staterecovery.AttachmentRecovery{Log: env.log, Links: links, CacheDir: staterecovery.RuntimeCacheDir}
	store, err := recovery.OpenStore(filepath.Join(env.cfg.StateDir, "ipam"))
	if err != nil {
		return nil, err
	}
	if err := store.UseTombstones(pending.Dir(filepath.Join(env.cfg.RunDir, "unsaved-del"))); err != nil {
		env.log.Warn("failed to read the DELs that the last agent could not save; their IPs stay in use until their sandboxes end", "error", err)
	}
	pc := &podComponent{environment: env, links: links, ipam: store, recovery: recovery}
	pc.hostRepairer = repair.New(env.log, pc.links, store)
	pc.podRepairer = &repair.PodRepairer{Log: env.log, Links: pc.links, Records: store, SetMAC: pc.setPodMAC}
	pc.conflist = &conflist.Reconciler{Log: env.log, Dir: env.cfg.CNI.ConfDir, Socket: env.cfg.Socket()}
	return pc, nil
}

// prepareWatch prepares the watch of this node's pods. It also keeps IPAM from allocating an IP that another pod still
// lists in its status, that belongs to a veth without a record, or to which a host port still leads.
func (pc *podComponent) prepareWatch(client kubernetes.Interface) {
	pc.podWatch = localpodkube.New(client, pc.node, pc.changed.Notify)
	pc.ipam.SetExcludedIPsFunc(func(pod cni.Pod) []netip.Addr {
		return slices.Concat(pc.podWatch.AddressesOfOthers(pod), pc.recovery.ReservedIPs(), pc.hostPortTargets(pod))
	})
}

// tasks returns the component's long-lived tasks, by name. The veth repairers are not included: serveSocket starts
// them, because they need the CNI server's per-attachment locks.
func (pc *podComponent) tasks() map[string]task.Func {
	return map[string]task.Func{
		"watch local pods":        pc.podWatch.Run,
		"check local pods":        pc.checkPods,
		"answer ARP and NDP":      pc.runNeighborProxy,
		"write CNI configuration": pc.writeCNIConfig,
		"end holds of pod IPs":    pc.releaseHoldsOfSyncedNodes,
	}
}

func (pc *podComponent) close() {
	if err := pc.ipam.Close(); err != nil {
		pc.log.Warn("failed to close the IPAM journal", "error", err)
	}
}

// setNetwork gives IPAM the local node's pod CIDRs, and enables forwarding for their IP families.
func (pc *podComponent) setNetwork(n compile.Network) {
	for _, node := range n.Nodes {
		if node.Name != pc.node {
			continue
		}
		if err := pc.ipam.SetCIDRs(node.PodCIDRs); err != nil {
			pc.log.Error("IPAM rejected the node's pod CIDRs", "error", err)
		}
		if err := pc.hostRepairer.EnsureIPv6Forwarding(node.PodCIDRs); err != nil {
			pc.log.Error("failed to enable IP forwarding", "error", err)
		}
	}
	pc.changed.Notify()
}

// restoreAttachments gives the enforcer the attachments that the previous agent saved. It must run before anything can
// delete an attachment, or it would bring the deleted attachment back.
func (pc *podComponent) restoreAttachments() {
	var all []compile.Attachment
	for _, attachment := range pc.ipam.List() {
		if attachment.Complete {
			all = append(all, enforce.ConvertAttachment(attachment))
		}
	}
	pc.enforcer.Update(func(c *compile.Compiler) { c.ReplaceAttachments(all) })
}

// reconcileAttachments compares the previous agent's attachments with the kernel's interfaces, and releases the stale
// ones. It only logs failures, because the agent can serve new pods regardless.
func (pc *podComponent) reconcileAttachments(ctx context.Context, deps cni.Deps) {
	orphans, err := cni.Reconcile(ctx, deps)
	if err != nil {
		pc.log.Error("failed to reconcile attachments with the kernel; stale ones remain until CNI DEL or the next agent start", "error", err)
	}
	for _, released := range orphans.ReleasedAttachments {
		pc.log.Info("released an attachment whose sandbox ended while the agent was not running", "attachment", released.Key, "pod", released.Pod.Namespace+"/"+released.Pod.Name)
	}
	for _, name := range orphans.UnknownVeths {
		pc.log.Warn("veth has no IPAM record; it remains until its sandbox ends", "interface", name)
	}
	if err := pc.links.IgnoreARP(ctx); err != nil {
		pc.log.Error("failed to set arp_ignore; pods attached by an older agent can fill the node's neighbor table", "error", err)
	}
}

// writeCNIConfig waits until the agent is ready, and then writes the CNI configuration file and restores it if it
// changes. The kubelet marks the Node Ready once the file exists.
func (pc *podComponent) writeCNIConfig(ctx context.Context) error {
	changed := pc.readyChanged.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		if len(pc.notReadyReasons()) > 0 {
			continue
		}
		pc.log.Info("node is ready: policies are enforced and pods can start", "after", time.Since(pc.started).Round(time.Millisecond))
		pc.conflist.Runtime, pc.conflist.RuntimeChanged = pc.runtime, pc.runtimeChanged
		return pc.conflist.Run(ctx)
	}
}
