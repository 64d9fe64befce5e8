package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync/atomic"

	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/agent/staterecovery"
	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	egresscontroller "github.com/kithnet/kith/policy/egress/controller"
	"github.com/kithnet/kith/policy/enforce"
)

// meshComponent keeps the node in the WireGuard mesh. It also provides the validated list of nodes, and carries
// messages between agents.
type meshComponent struct {
	*environment
	meshDeps

	// Set by newMeshComponent.
	stateDir    disk.Dir
	keys        *wireguard.Keyring
	claimSigner disk.Signer
	// claims holds the verified claims of all nodes. A claim is a signed advertisement of a node's WireGuard keys.
	claims *engine.Claims
	device *wireguard.Device
	kernel kernelSupport

	// Set by prepareWatches.
	client         kubernetes.Interface
	nodeWatch      *overlaykube.Nodes
	savedCache     overlay.Cache                // as the previous agent saved it
	reservedRanges *engine.PodCIDRBoundsTracker // IP ranges that no pod CIDR may overlap
	// the cluster's Nodes after validation, which removes conflicting pod CIDRs and addresses
	validatedNodes *engine.Nodes
	// localNode selects the local node's underlay address and publishes its claim.
	localNode      *engine.LocalNode
	admissionCheck *overlaykube.AdmissionCheck
	gossipKeys     *overlaykube.GossipKeys
	diskCache      *engine.Cache
	joinedUID      atomic.Pointer[string] // as in overlay.Cache, but never nil

	announcer  *announce.Announcer     // set by wire
	joined     task.Future[joinedMesh] // set once the node has joined gossip
	changed    task.Signal             // notified when the mesh engine's state changes
	nodeSynced task.Signal             // notified when a node leaves the result of unsyncedNodes
}

// meshDeps is what meshComponent needs from the rest of the agent.
type meshDeps struct {
	enforcer             *enforce.Enforcer
	input                *enforce.Input
	watches              *apiwatch.Monitor
	onPeerMessage        func(from announce.Node, message []byte)
	egress               *egresscontroller.Controller
	strictFamilies       func() []overlay.Family // the IP families with a strict reverse path check
	propagateNodes       func()
	localNotReadyReasons func() []string
}

// newMeshComponent prepares the state directory, loads the node's keys and opens the WireGuard devices.
func newMeshComponent(env *environment, procSys string) (*meshComponent, error) {
	mc := &meshComponent{environment: env, stateDir: disk.Dir(env.cfg.StateDir), claims: engine.NewClaims(env.log, env.cfg.Gossip.Port)}
	err := mc.prepareStateDir()
	if err != nil {
		return nil, err
	}
	if mc.keys, mc.claimSigner, err = staterecovery.LoadKeys(mc.stateDir); err != nil {
		return nil, err
	}
	mode, err := wireguard.ParseMode(string(mc.cfg.WireGuard.Implementation))
	if err != nil {
		return nil, err
	}
	options := wireguard.Options{Names: compile.Devices, Keys: mc.keys, Mode: mode, ProcSys: procSys, GROTimeout: wireguard.GROTimeoutForThisMachine()}
	if mc.device, err = wireguard.Open(options); err != nil {
		return nil, err
	}
	mc.probeKernel()
	return mc, nil
}

// prepareStateDir creates the state directory, and removes files that must not be used.
func (mc *meshComponent) prepareStateDir() error {
	if err := os.MkdirAll(mc.cfg.StateDir, 0o700); err != nil {
		return fmt.Errorf("create state directory: %w", err)
	}
	// The kubelet may have created the directory with wider permissions.
	if err := os.Chmod(mc.cfg.StateDir, 0o700); err != nil {
		return fmt.Errorf("restrict permissions of the state directory: %w", err)
	}
	if err := mc.stateDir.RemoveTempFiles(); err != nil {
		mc.log.Warn("cannot remove temporary files left by a crash; they may contain private keys", "error", err)
	}
	return mc.discardClonedState()
}

// discardClonedState deletes the saved state if it was cloned from another node's disk, so that this node generates its
// own keys. It must run before any key is loaded.
func (mc *meshComponent) discardClonedState() error {
	cloned, err := mc.stateDir.DiscardIfCloned(mc.node, wireguard.KeyFile)
	if cloned {
		mc.log.Warn("the state directory belongs to a node with another name (cloned disk or renamed node); generating new keys", "directory", mc.stateDir)
	}
	return err
}

// prepareWatches prepares the watches of Nodes and of the gossip keys. Until the watches have synced, the agent uses
// the Nodes and keys from its disk cache.
func (mc *meshComponent) prepareWatches(client kubernetes.Interface) (err error) {
	mc.client = client
	mc.nodeWatch = overlaykube.New(client, mc.node, mc.log)
	mc.nodeWatch.UseLabels(overlay.SiteLabel)
	if !mc.cfg.HoldSigningKeys {
		mc.claims.DisablePinning()
	}
	cached := engine.LoadCache(mc.log, mc.stateDir, mc.claims)
	mc.savedCache = cached
	mc.joinedUID.Store(new(mc.previousUID()))
	mc.reservedRanges = engine.NewPodCIDRBoundsTracker(mc.log, mc.node, mc.cfg.PodCIDRs, wireguard.ReservedRanges)
	mc.reservedRanges.SetCluster(overlay.ClusterAddresses{APIServerPorts: cached.APIServerPorts})
	mc.reservedRanges.AddLoadBalancers(cached.LoadBalancers, cached.Nodes)
	mc.validatedNodes = engine.NewNodes(mc.nodeWatch, cached.Nodes, mc.reservedRanges.Get, mc.claims)
	if mc.localNode, err = mc.newLocalNode(); err != nil {
		return err
	}
	if mc.admissionCheck, err = overlaykube.NewAdmissionCheck(mc.nodeWatch, deploy.AdmissionPolicies(agentNamespace())); err != nil {
		return err
	}
	mc.gossipKeys = overlaykube.NewGossipKeys(mc.log, client, agentNamespace(), cached.GossipKeys, mc.claims.SetAcceptedKeys)
	mc.diskCache = &engine.Cache{
		Log: mc.log, Store: mc.stateDir, Nodes: mc.validatedNodes, Claims: mc.claims, GossipKeys: mc.gossipKeys,
		APIServerPorts: mc.reservedRanges.APIServerPorts, JoinedUID: mc.joinedUID.Load,
	}
	return nil
}

// previousUID returns the UID with which the local Node could start pods under the previous agent, or "".
func (mc *meshComponent) previousUID() string {
	if mc.savedCache.JoinedUID != nil {
		return *mc.savedCache.JoinedUID
	}
	for _, n := range mc.savedCache.Nodes {
		if n.Name == mc.node {
			return n.UID
		}
	}
	return ""
}

// newLocalNode creates the local node's mesh identity, with the underlay address selection from the configuration.
func (mc *meshComponent) newLocalNode() (*engine.LocalNode, error) {
	u := mc.cfg.Underlay
	family, err := overlay.ParseFamily(string(u.Family))
	if err != nil {
		return nil, err
	}
	return &engine.LocalNode{
		Log: mc.log, Name: mc.node, Port: mc.cfg.WireGuard.Port, Nodes: mc.validatedNodes, Interfaces: mc.device.Interfaces(), InterfacePrefix: kithInterfacePrefix,
		Claim:          engine.NewOwnClaim(mc.log, mc.node, mc.stateDir, mc.claimSigner, mc.keys.SignerFor),
		Selector:       overlay.UnderlaySelector{Family: family, Interface: u.Interface, CIDRs: u.CIDRs, Reaches: u.Reaches},
		ResolveReaches: func() ([]netip.Addr, error) { return resolveUnderlayTarget(u.Reaches, mc.reservedRanges.APIServers()) },
		APIServers:     mc.reservedRanges.APIServers, Advertisement: mc.advertisement,
	}, nil
}

// resolveUnderlayTarget resolves the setting underlay.reaches, which is "api-server" or a literal IP, to addresses.
func resolveUnderlayTarget(target string, servers []netip.Addr) ([]netip.Addr, error) {
	switch {
	case target != config.ReachesAPIServer:
		addr, err := netip.ParseAddr(target)
		return []netip.Addr{addr}, err
	case len(servers) == 0:
		return nil, errors.New("underlay.reaches api-server: the API server's addresses are not known yet (EndpointSlice default/kubernetes): " +
			"if this persists, set underlay.reaches to one of them")
	}
	return servers, nil
}

// wire stores the dependencies, and creates the announcer, which exchanges pod IP announcements and other messages with
// other agents.
func (mc *meshComponent) wire(deps meshDeps) {
	mc.meshDeps = deps
	mc.announcer = announce.New(mc.cfg.Announce.Port, compile.Devices[:], deps.input.Announcement)
	mc.announcer.OnMessage = deps.onPeerMessage
}

// tasks returns the component's long-lived tasks, by name.
func (mc *meshComponent) tasks() map[string]task.Func {
	return map[string]task.Func{
		"watch nodes":              mc.nodeWatch.Run,
		"watch device":             mc.device.Run,
		"watch gossip key":         mc.gossipKeys.Run,
		"publish claim":            func(ctx context.Context) error { return mc.localNode.Publish(ctx, mc.nodeWatch) },
		"cache mesh":               mc.diskCache.Run,
		"check admission":          mc.admissionCheck.Run,
		"discover reserved ranges": mc.discoverReservedRanges,
		"keep mesh":                mc.runMesh,
	}
}

func (mc *meshComponent) close() {
	if err := mc.device.Close(); err != nil {
		mc.log.Warn("failed to close the WireGuard devices", "error", err)
	}
}

// discoverReservedRanges keeps track of the addresses that no pod CIDR may overlap, such as the Service CIDRs.
func (mc *meshComponent) discoverReservedRanges(ctx context.Context) error {
	return mc.reservedRanges.Run(ctx, mc.nodeWatch, func(ctx context.Context) (overlay.ClusterAddresses, error) {
		return overlaykube.ReadCluster(ctx, mc.client)
	})
}

// probePaths returns the state of the tunnel probes, or nothing before the node has joined the mesh.
func (mc *meshComponent) probePaths() []path.Path {
	if m := mc.joined.Get(); m != nil {
		return m.prober.Paths()
	}
	return nil
}

// unsyncedNodes returns the nodes that may miss an announcement of a pod IP: their agents are stopped, cannot be
// reached, or have not synced. Gossip cannot tell that, because an agent joins it before it has synced.
func (mc *meshComponent) unsyncedNodes() (unsynced []string) {
	var synced map[string]bool
	if m := mc.joined.Get(); m != nil {
		synced = m.prober.Synced()
	}
	for _, n := range mc.validatedNodes.List() {
		if n.Name != mc.node && !synced[n.Name] {
			unsynced = append(unsynced, n.Name)
		}
	}
	return unsynced
}

// podMTU returns the MTU for pod interfaces. It returns zero before the mesh is up, when no pod can be attached.
func (mc *meshComponent) podMTU() int {
	if m := mc.joined.Get(); m != nil {
		return m.engine.State().Mesh.Lanes[0].MTU
	}
	return 0
}
