package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cmd/kith-agent/internal/digests"
	localpodkube "github.com/kithnet/kith/cmd/kith-agent/internal/localpod/kube"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/events"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/metrics"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/engine"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	"github.com/kithnet/kith/policy/dns"
	"github.com/kithnet/kith/policy/dns/tap"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/fqdn"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/observe"
	"github.com/kithnet/kith/policy/selfcheck"
	"github.com/kithnet/kith/task"
)

// agent holds the components of one node's agent. All long-lived components run as tasks of one group. If one fails,
// all stop and the process restarts, while the kernel keeps its state.
type agent struct {
	log     *slog.Logger
	cfg     config.Config
	node    string
	started time.Time
	client  kubernetes.Interface

	stateDir           disk.Folder
	keys               *wireguard.Keyring
	signer             disk.Signer
	claims             *engine.Claims
	gossipKeys         *overlaykube.GossipKeys
	grantedNodes       *engine.Nodes
	reservedRanges     *engine.Bounds
	diskCache          *engine.Cache
	self               *engine.Self
	admissionCheck     *overlaykube.AdmissionCheck
	device             *wireguard.Device
	links              *veth.Links
	hostRepairer       *repair.Repairer
	conflist           *conflist.Keeper
	pods               localPods
	ipam               *ipam.Store
	table              *nft.Table
	nodeWatch          *overlaykube.Nodes
	identityWatch      *identitykube.Watch
	policyWatch        *policykube.Watch
	clusterPolicyWatch *policykube.ClusterWatch
	dnsServerWatch     *policykube.NameServers
	policyProblems     policykube.Problems
	appliedPolicies    policykube.AppliedPolicies
	digests            *digests.Exchange
	enforcer           *enforce.Enforcer
	input              *enforce.Input
	fqdnTracker        *fqdn.Tracker
	joined             task.Future[joinedMesh]
	announcer          *announce.Announcer
	metrics            *metrics.Metrics
	// conntrackLimiter keeps pods from filling the conntrack table.
	conntrackLimiter *limiter.Limiter
	firewalls        otherFirewalls
	flows            *observe.Observer
	selfCheck        *selfcheck.Checker
	eventSummary     events.Summary

	nodesMu      sync.Mutex  // serializes propagateNodes, so that the newest list is applied last
	readyChanged task.Signal // notified when the node may have become ready
	meshChanged  task.Signal
}

func run(ctx context.Context, log *slog.Logger, cfg config.Config, procSys string) error {
	a, err := newAgent(log, cfg, procSys)
	if err != nil {
		return err
	}
	defer a.close()
	log.Info("agent starting", "node", a.node, "version", version, "device", a.device.Kind())
	a.restoreAttachments()
	return task.Run(ctx, map[string]task.Func{"enforce policy": a.enforcer.Run}, map[string]task.Func{
		"track DNS names":          a.fqdnTracker.Run,
		"limit conntrack usage":    a.limitConnections,
		"keep firewalls open":      a.keepFirewallsOpen,
		"record flows":             a.flows.Run,
		"check the kernel":         a.selfCheck.Run,
		"watch nodes":              a.nodeWatch.Run,
		"watch identities":         a.identityWatch.Run,
		"watch local pods":         a.pods.watch.Run,
		"check local pods":         a.checkPods,
		"answer ARP and NDP":       a.answerForGateway,
		"watch policies":           a.policyWatch.Run,
		"watch cluster policies":   a.clusterPolicyWatch.Run,
		"watch DNS servers":        a.dnsServerWatch.Run,
		"watch device":             a.device.Run,
		"watch gossip key":         a.gossipKeys.Run,
		"publish claim":            func(ctx context.Context) error { return a.self.Publish(ctx, a.nodeWatch) },
		"cache mesh":               a.diskCache.Run,
		"check admission":          a.admissionCheck.Run,
		"discover reserved ranges": a.discoverReservedRanges,
		"gather input":             a.awaitInitialSync,
		"follow nodes":             a.followNodes,
		"order changes":            a.input.Run,
		"keep mesh":                a.runMesh,
		"serve":                    a.serveSocket,
		"answer probes":            func(ctx context.Context) error { return a.metrics.ServeLocal(ctx, cfg.Health.Port, a.notReadyReasons) },
		"serve metrics":            func(ctx context.Context) error { return a.metrics.Serve(ctx, cfg.Metrics.Address) },
		"write CNI configuration":  a.writeCNIConfig,
		"publish enforced":         a.publishPolicyDigest,
		"write conditions":         a.writeConditions,
		"write events":             events.Writer{Log: a.log, Client: a.client, Node: a.node, Look: a.currentEvents}.Run,
		"mark node available": func(ctx context.Context) error {
			return a.nodeWatch.KeepUsable(ctx, a.notReadyReasons, a.readyChanged.Subscribe())
		},
	})
}

func newAgent(log *slog.Logger, cfg config.Config, procSys string) (*agent, error) {
	a := &agent{
		log: log, cfg: cfg, node: os.Getenv("NODE_NAME"), started: time.Now(), links: veth.New(procSys),
		stateDir: disk.Folder(cfg.StateDir), claims: engine.NewClaims(log, cfg.Gossip.Port),
	}
	if a.node == "" {
		return nil, errors.New("NODE_NAME is empty: set it to the name of the Node (fieldRef spec.nodeName)")
	}
	err := a.openNode(procSys)
	if err == nil {
		err = a.openCluster()
	}
	if err != nil {
		a.close()
		return nil, err
	}
	a.fqdnTracker = fqdn.New(log, a.table.SetWriter(), func(hear dns.Hear, unheard func(dns.Unheard)) (fqdn.DNSTap, error) {
		return tap.Open(log, hear, unheard)
	})
	conntrack := kernel.New("/proc/sys")
	a.metrics = metrics.New(metrics.Options{
		Log: log, Pprof: cfg.Metrics.Pprof, Report: a.report, Addresses: a.ipam.Usage, Connections: conntrack.Fill, Drops: nft.NewTally().Read,
	})
	a.enforcer = enforce.New(log, a.table, enforce.Options{
		Written: a.onRulesWritten, Applied: a.metrics.Applied, Names: a.fqdnTracker, FastPath: a.fastPathOptions(conntrack), Unsupported: a.table.Unsupported(),
	})
	a.flows, a.selfCheck = a.newFlowRecorder()
	sources := enforce.Sources{Policies: a.policyWatch, ClusterPolicies: a.clusterPolicyWatch, Namespaces: a.identityWatch}
	a.input = enforce.NewInput(log, a.enforcer, sources, func() int { return len(a.grantedNodes.List()) })
	a.conntrackLimiter = limiter.New(log, conntrack, conntrackLimitRules{a}, a.ipam.List)
	a.announcer = announce.New(cfg.Announce.Port, compile.Devices[:], a.input.Hint)
	a.routePeerMessages()
	return a, nil
}

// openNode opens the node's local resources: the state directory, keys, WireGuard devices, IPAM journal and nftables
// table.
func (a *agent) openNode(procSys string) error {
	err := os.MkdirAll(a.cfg.StateDir, 0o700)
	if err != nil {
		return fmt.Errorf("create state directory: %w", err)
	}
	// The kubelet may have created the directory with wider permissions.
	if err := os.Chmod(a.cfg.StateDir, 0o700); err != nil {
		return fmt.Errorf("restrict permissions of the state directory: %w", err)
	}
	if err := a.stateDir.Sweep(); err != nil {
		a.log.Warn("cannot remove temporary files left by a crash; they may contain private keys", "error", err)
	}
	if err := a.discardClonedState(); err != nil {
		return err
	}
	if a.keys, err = wireguard.LoadKeys(a.stateDir.File(wireguard.KeyFile)); err != nil {
		return err
	}
	if a.signer, err = a.stateDir.LoadSigner(); err != nil {
		return err
	}
	mode, err := wireguard.ParseMode(string(a.cfg.WireGuard.Implementation))
	if err != nil {
		return err
	}
	a.device, err = wireguard.Open(wireguard.Options{
		Names: compile.Devices, Keys: a.keys, Mode: mode, ProcSys: procSys,
	})
	if err != nil {
		return err
	}
	if err = a.openAttachments(); err != nil {
		return err
	}
	a.conflist = &conflist.Keeper{Log: a.log, Dir: a.cfg.CNI.ConfDir, Socket: a.cfg.Socket()}
	if a.table, err = nft.Open(); err != nil {
		return err
	}
	if err = a.firewalls.open(); err != nil {
		return err
	}
	return a.links.ForwardIPv4()
}

// openCluster creates the API clients and prepares the watches. It sends no requests.
func (a *agent) openCluster() error {
	rc, err := rest.InClusterConfig()
	if err != nil {
		return fmt.Errorf("find API server: %w", err)
	}
	// Every CNI ADD fetches its pod, namespace and policies, and a node may start all its pods at once.
	rc.QPS, rc.Burst = 100, 400
	rc.UserAgent = "kith-agent/" + version
	if err := reconnectPromptly(rc, a.log); err != nil {
		return err
	}
	resources, err := dynamic.NewForConfig(rc)
	if err != nil {
		return fmt.Errorf("create API client for ClusterNetworkPolicies: %w", err)
	}
	// Protobuf allocates much less than JSON, and listing all pods determines the agent's peak memory.
	rc.ContentType, rc.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf+","+runtime.ContentTypeJSON
	if a.client, err = kubernetes.NewForConfig(rc); err != nil {
		return fmt.Errorf("create API client: %w", err)
	}
	names, err := metadata.NewForConfig(rc)
	if err != nil {
		return fmt.Errorf("create API metadata client: %w", err)
	}
	if a.nodeWatch, err = overlaykube.New(a.client, a.node, a.log); err != nil {
		return err
	}
	a.nodeWatch.UseLabels(overlay.SiteLabel)
	if !a.cfg.HoldSigningKeys {
		a.claims.FollowKeys()
	}
	cached := engine.LoadCache(a.log, a.stateDir, a.claims)
	a.reservedRanges = engine.NewBounds(a.log, a.node, a.cfg.PodCIDRs, wireguard.Reserved)
	a.reservedRanges.SetCluster(overlay.ClusterAddresses{ServerPorts: cached.ServerPorts})
	a.grantedNodes = engine.NewNodes(a.nodeWatch, cached.Nodes, a.reservedRanges.Get, a.claims)
	if a.self, err = a.newSelf(); err != nil {
		return err
	}
	if a.admissionCheck, err = overlaykube.NewAdmissionCheck(a.nodeWatch, deploy.AdmissionPolicies(agentNamespace())); err != nil {
		return err
	}
	a.gossipKeys = overlaykube.NewGossipKeys(a.log, a.client, agentNamespace(), cached.GossipKeys, a.claims.Accept)
	a.diskCache = &engine.Cache{Log: a.log, Store: a.stateDir, Nodes: a.grantedNodes, Claims: a.claims, GossipKeys: a.gossipKeys, ServerPorts: a.reservedRanges.ServerPorts}
	return a.openWatches(names, resources)
}

// openWatches prepares the watches of pods, namespaces, policies and DNS servers.
func (a *agent) openWatches(names metadata.Interface, resources dynamic.Interface) (err error) {
	if a.pods.watch, err = localpodkube.New(a.client, a.node, a.pods.changed.Notify); err != nil {
		return err
	}
	a.ipam.Skip(a.pods.watch.AddressesOfOthers)
	a.identityWatch = identitykube.New(a.client, identitykube.Sink{
		// a closure, because input is created after its sources
		Pods:       func(c identity.PodChange) { a.input.Pods(c) },
		Namespaces: func(c identity.NamespaceChange) { a.input.Namespaces(c) },
	})
	if a.policyWatch, err = policykube.New(a.client, names, a.onPolicyChange); err != nil {
		return err
	}
	a.policyWatch.Stays = a.identityWatch.Stays
	if a.clusterPolicyWatch, err = policykube.NewCluster(resources, a.log, a.onPolicyChange); err != nil {
		return err
	}
	a.dnsServerWatch, err = policykube.NewNameServers(a.client, a.onDNSServersChanged)
	return err
}

func (a *agent) close() {
	if a.device != nil {
		if err := a.device.Close(); err != nil {
			a.log.Warn("failed to close the WireGuard devices", "error", err)
		}
	}
	if a.table != nil {
		if err := a.table.Close(); err != nil {
			a.log.Warn("failed to close the nftables connection", "error", err)
		}
	}
	if a.ipam != nil {
		if err := a.ipam.Close(); err != nil {
			a.log.Warn("failed to close the IPAM journal", "error", err)
		}
	}
}

func (a *agent) onPolicyChange(c policykube.Change) {
	c = c.Bounded(a.cfg.Policy.MaxElements)
	for _, p := range a.policyProblems.Replace(c) {
		a.log.Warn("invalid policy: its pods stay isolated, and the invalid part allows no traffic", "error", p)
	}
	a.provideNodeLabels(c.Put)
	a.enforcer.Put(c.Name, func(r *compile.Compiler) {
		a.appliedPolicies.Take(c)
		if c.Put == nil {
			r.DeletePolicy(c.Name)
			return
		}
		a.input.Policy(*c.Put, r)
	})
}

// discoverReservedRanges keeps track of the addresses that no pod CIDR may overlap, such as the Service CIDRs.
func (a *agent) discoverReservedRanges(ctx context.Context) error {
	return a.reservedRanges.Run(ctx, a.nodeWatch, func(ctx context.Context) (overlay.ClusterAddresses, error) {
		return overlaykube.ReadCluster(ctx, a.client)
	})
}

// propagateNodes passes the current nodes, with their validated pod CIDRs, to everything that depends on them: the
// guard and masquerading rules, IPAM and the disk cache.
func (a *agent) propagateNodes() {
	a.nodesMu.Lock()
	defer a.nodesMu.Unlock()
	nodes := a.grantedNodes.List()
	for _, p := range a.grantedNodes.News() {
		a.log.Warn("rejected a Node's pod CIDR or address", "kind", p.Kind, "node", p.Node, "problem", p.Detail)
	}
	n := compilerNetwork(a.node, nodes, a.cfg.NonMasqueradeCIDRs)
	n.Resets, n.Reports, n.Exceptions = a.conntrackLimiter.CanReset(), a.flows.Reports(), a.guardExceptions(nodes)
	n.Ports = compile.Ports{
		Gossip: a.cfg.Gossip.Port, WireGuard: a.cfg.WireGuard.Port, Probe: a.cfg.Probe.Port, Announce: a.cfg.Announce.Port,
	}
	if !a.cfg.Masquerade {
		n.NoMasquerade = allAddresses()
	}
	a.conntrackLimiter.SetNetwork(n)
	a.firewalls.setNetwork(n)
	a.flows.SetNetwork(n)
	fits := func(cidr netip.Prefix) bool { return a.reservedRanges.Get().Fits(cidr, nodes) }
	a.input.Network(n, fits)
	for _, node := range n.Nodes {
		if node.Name != a.node {
			continue
		}
		if err := a.ipam.SetCIDRs(node.PodCIDRs); err != nil {
			a.log.Error("IPAM rejected the node's pod CIDRs", "error", err)
		}
		if err := a.hostRepairer.Forward(node.PodCIDRs); err != nil {
			a.log.Error("failed to enable IP forwarding", "error", err)
		}
	}
	a.pods.changed.Notify()
	a.diskCache.Touch()
}

func allAddresses() []netip.Prefix {
	return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

// compilerNetwork converts nodes to the network description that the policy compiler takes.
func compilerNetwork(self string, nodes []overlay.Node, noMasquerade []netip.Prefix) compile.Network {
	n := compile.Network{Node: self, NoMasquerade: noMasquerade}
	for _, node := range nodes {
		n.Nodes = append(n.Nodes, policy.Node{
			Name: node.Name, Labels: node.Labels, PodCIDRs: node.PodCIDRs,
			Addresses: node.Addresses, Stated: node.Stated, Mesh: overlay.MeshAddresses(node.PodCIDRs),
		})
	}
	return n
}

// agentNamespace returns the Kubernetes namespace in which the agent runs.
func agentNamespace() string {
	text, err := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
	if err != nil {
		return "kith-system"
	}
	return strings.TrimSpace(string(text))
}
