//go:build e2e

package faults

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/neighbor"
)

// action is one kind of fault or routine change that the test can apply to a node.
type action struct {
	name  string
	class actionClass
	// runsOnKinds restricts the action to these kinds of nodes. Zero means all.
	runsOnKinds nodeKind
	// usesResources lists the parts of the node that the action needs exclusively. Two actions in one round may run on
	// the same node only if they share no resource.
	usesResources nodeResource
	// disruptsFlow reports whether the action, applied to the given node, may interrupt an allowed flow until the
	// repair. Nil means that the action may interrupt no flow.
	disruptsFlow func(*node, *flow) bool
	// stallsAgent, if nonzero, is the reason why the node's agent cannot react to other faults and repairs while this
	// action is in effect.
	stallsAgent stallCause
	// blocksPodStarts means that the node's pods may get no sandbox until the repair.
	blocksPodStarts bool
	// healsItself means that the agents must restore the disrupted flows without waiting for the repair.
	healsItself bool
	// runsAlone gives the action a round of its own, because it would undo the changes of other actions, or they
	// would undo its setup.
	runsAlone bool
	// hostFirewall, if set, is a program that the test configures on the node before it installs Kith.
	hostFirewall neighbor.Program
	// inject applies the action, confirms that it took effect, and returns a function that undoes it. That function is
	// nil if there is nothing to undo.
	inject func(*runningFault) (repair func() error, err error)
}

func (a *action) runsOn(kind nodeKind) bool { return a.runsOnKinds == 0 || a.runsOnKinds&kind != 0 }

type actionClass int

const (
	routineOperation actionClass = iota // a normal change, such as a new policy, which must not make kith status fail
	instantFault                        // a fault whose repair starts immediately, such as a killed process
	// a fault that is repaired after a few seconds or, once in a long round, after more than statusLimit
	lastingFault
)

type nodeResource int

const (
	resourceAgent nodeResource = 1 << iota
	resourcePods
	resourceLink
	resourceRoutes
	resourceFirewall
	resourceAPIServer
	resourceDisk
	resourceEveryNodePolicy
	resourceLanes
	resourceConntrack

	// clusterResources exist once in the cluster, so actions on different nodes cannot share them either.
	clusterResources = resourceEveryNodePolicy | resourceLanes
	// rebootResources omits the disk, which stays full across a reboot.
	rebootResources = ^(clusterResources | resourceDisk)
)

type stallCause int

const (
	agentDown stallCause = iota + 1
	// the agent cannot reach the API server; if the target is the control plane node, neither can other nodes and the
	// CLI
	apiServerUnreachable
	watchesSilent  // the agent receives no events until it reconnects
	responsesLate  // each step of the agent waits for a slow API server
	watchesRefused // no agent of any node can start, or start a pod
)

const agentProgram, wireGuardProgram = "kith-agent", "kith-wireguard"

func allActions() []*action {
	return []*action{
		{name: "network-policy", inject: addNetworkPolicy},
		{name: "cluster-policy", inject: addClusterPolicy},
		{name: "pod-label", usesResources: resourcePods, inject: labelPod},
		{name: "namespace-label", inject: labelNamespace},
		{name: "replace-trusted-pod", usesResources: resourcePods, disruptsFlow: involvesPodOn, inject: replacePod(roleTrusted)},
		{name: "replace-untrusted-pod", usesResources: resourcePods, disruptsFlow: involvesPodOn, inject: replacePod(roleUntrusted)},
		{name: "rotate-mesh-keys", runsOnKinds: controlPlane, inject: rotateMeshKeys},
		{name: "rotate-gossip-key", runsOnKinds: controlPlane, inject: rotateGossipKey},
		{name: "edit-egress-gateway", runsOnKinds: controlPlane, inject: editEgressGateway},
		{name: "edit-node-firewall", runsOnKinds: controlPlane, inject: editNodeFirewall},
		{name: "node-firewall", runsOnKinds: controlPlane | publicNode, inject: addNodeFirewall},

		{name: "kill-agent", class: instantFault, usesResources: resourceAgent, stallsAgent: agentDown, inject: killAction(agentProgram)},
		{name: "kill-wireguard", class: instantFault, usesResources: resourceAgent, disruptsFlow: crossesTunnelOf, inject: killAction(wireGuardProgram)},
		{name: "reboot", class: instantFault, usesResources: rebootResources, disruptsFlow: involvesNode, stallsAgent: apiServerUnreachable, inject: reboot},
		{name: "flush-nat", class: instantFault, runsOnKinds: behindNAT, usesResources: resourceLink, disruptsFlow: crossesTunnelOf, stallsAgent: apiServerUnreachable, inject: flushNAT},
		{name: "flush-egress-connections", class: instantFault, usesResources: resourceConntrack, disruptsFlow: leavesThrough, inject: shellAction(
			"conntrack -D -d $OUTSIDE || true", "true", "true")},
		// A node has no such rule while it is its own gateway.
		{name: "delete-egress-rule", class: instantFault, usesResources: resourceRoutes, disruptsFlow: leavesThrough, inject: shellAction(
			"ip rule del table 7953 || true", "true", "true")},
		{name: "etcd-restore", class: instantFault, runsOnKinds: controlPlane, runsAlone: true, stallsAgent: apiServerUnreachable, inject: restoreEtcd},
		{name: "truncated-journal", class: instantFault, usesResources: resourceAgent | resourceDisk, stallsAgent: agentDown,
			inject: damageAction(journalFile, keepFirstLine, killAction(agentProgram))},
		{name: "zeroed-state", class: instantFault, usesResources: resourceAgent | resourceDisk, disruptsFlow: crossesTunnelOf, stallsAgent: agentDown,
			inject: damageAction(rebuildableFiles, fillWithZeros, killAction(agentProgram))},
		{name: "zeroed-state-reboot", class: instantFault, usesResources: rebootResources | resourceDisk, disruptsFlow: involvesNode, stallsAgent: apiServerUnreachable,
			inject: damageAction(rebuildableFiles, fillWithZeros, rebootAndAwaitKubeProxy)},

		{name: "freeze-agent", class: lastingFault, usesResources: resourceAgent, stallsAgent: agentDown, inject: freezeAgent},
		{name: "starve-agent", class: lastingFault, usesResources: resourceAgent, stallsAgent: agentDown, inject: starveAgent},
		{name: "line-outage", class: lastingFault, usesResources: resourceLink, disruptsFlow: crossesTunnelOf, stallsAgent: apiServerUnreachable, inject: disconnectUplink},
		{name: "refused-watch", class: lastingFault, usesResources: resourceAgent | resourceEveryNodePolicy, stallsAgent: watchesRefused, inject: watchAction(refuseWatches)},
		{name: "silent-watch", class: lastingFault, usesResources: resourceAgent | resourceEveryNodePolicy, stallsAgent: watchesSilent, inject: watchAction(silenceWatches)},
		{name: "slow-api-server", class: lastingFault, usesResources: resourceAgent | resourceEveryNodePolicy, stallsAgent: responsesLate, inject: watchAction(delayAPIResponses)},
		{name: "reuse-ip-without-api", class: lastingFault, runsOnKinds: publicNode | behindNAT, runsAlone: true, inject: reuseIPWithoutAPIServer},
		{name: "stalled-lane", class: lastingFault, usesResources: resourceFirewall | resourceRoutes | resourceLanes, disruptsFlow: crossesTunnelOf, healsItself: true, inject: stallLane},
		{name: "link-down", class: lastingFault, usesResources: resourceLink | resourceRoutes, disruptsFlow: crossesTunnelOf, stallsAgent: apiServerUnreachable, inject: shellAction(
			"ip link set eth0 down", "! ip route get $GATEWAY | grep eth0", "ip link set eth0 up; ip route add default via $GATEWAY")},
		{name: "api-outage", class: lastingFault, runsOnKinds: controlPlane, usesResources: resourceAPIServer, stallsAgent: apiServerUnreachable, inject: blockAPIServer},
		{name: "route-via-pod", class: lastingFault, usesResources: resourceAgent | resourcePods | resourceRoutes, inject: routeViaPod},
		{name: "route-over-pod", class: lastingFault, usesResources: resourceRoutes, disruptsFlow: crossesTunnelOf, inject: shellAction(
			"ip route add $REMOTE_POD via $GATEWAY", "ip route show $REMOTE_POD | grep eth0", "ip route del $REMOTE_POD via $GATEWAY")},
		// These are the routing rules that wg-quick adds for a full-tunnel VPN. The simulated VPN routes to the
		// underlay, so the capture sees any pod packet that the rules divert.
		{name: "wg-quick-rules", class: lastingFault, usesResources: resourceRoutes, disruptsFlow: crossesTunnelOf, inject: shellAction(
			"ip route add default via $GATEWAY table 51820; ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0",
			"ip route get 198.51.100.1 | grep 'table 51820'",
			"ip rule del table main suppress_prefixlength 0; ip rule del table 51820; ip route flush table 51820")},
		{name: "firewall-forward", class: lastingFault, usesResources: resourceFirewall, disruptsFlow: isForwardedBy, inject: nftChainAction(
			"type filter hook forward priority 0; policy drop;")},
		{name: "firewall-wireguard", class: lastingFault, usesResources: resourceFirewall, disruptsFlow: crossesTunnelOf, inject: nftChainAction(
			"type filter hook input priority 0; udp dport 51820-51821 drop;")},
		// Docker sets the FORWARD policy to DROP. The agent must add iptables rules that exempt pod traffic, so no flow
		// may fail.
		{name: "iptables-forward", class: lastingFault, usesResources: resourceFirewall | resourceAgent, inject: shellAction(
			"iptables -w -P FORWARD DROP", "iptables -w -S FORWARD | grep 'FORWARD DROP'", "iptables -w -P FORWARD ACCEPT")},
		hostFirewallAction(neighbor.Firewalld),
		hostFirewallAction(neighbor.UFW),
		{name: "remove-egress-address", class: lastingFault, runsOnKinds: gatewayKinds, usesResources: resourceLink, disruptsFlow: leavesThrough, inject: shellAction(
			"ip address del $EGRESS/32 dev eth0", "! ip address show eth0 | grep $EGRESS/", "ip address add $EGRESS/32 dev eth0")},
		{name: "pod-mac", class: lastingFault, usesResources: resourcePods, disruptsFlow: involvesPodOn, inject: changeMAC},
		{name: "full-disk", class: lastingFault, usesResources: resourceDisk, blocksPodStarts: true, inject: fillDisk},
	}
}

func involvesPodOn(n *node, f *flow) bool {
	return f.from.node == n && f.from.role != roleHost || f.to.node == n && f.to.role != roleHost
}

// crossesTunnelOf reports whether f runs between n and another node, or may be relayed by n.
func crossesTunnelOf(n *node, f *flow) bool {
	return f.from.node != f.to.node && (f.hasEndpointOn(n) || f.mayBeRelayedBy(n))
}

func isForwardedBy(n *node, f *flow) bool {
	return involvesPodOn(n, f) || f.mayBeRelayedBy(n) || leavesThrough(n, f)
}

func involvesNode(n *node, f *flow) bool { return f.hasEndpointOn(n) || f.mayBeRelayedBy(n) }

// shellAction builds an action from three scripts that run on the target node. The scripts can use $GATEWAY (the node's
// default gateway), $POD (the IP of the node's trusted pod), $REMOTE_POD (the IP of the next node's trusted pod), $EGRESS
// (the node's address as an egress gateway) and $OUTSIDE (the external host).
func shellAction(inject, confirm, repair string) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		variables := fmt.Sprintf("GATEWAY=%s POD=%s REMOTE_POD=%s\n", f.target.gateway, f.traffic.address(f.target.trustedPod), f.traffic.address(f.target.next.trustedPod))
		variables += fmt.Sprintf("EGRESS=%q OUTSIDE=%s\n", f.target.egressIP, f.outside.node.ip)
		run := func(script string) error { return f.runOnNode(f.target, variables+script) }
		return func() error { return run(repair) }, run(inject + "\n" + confirm)
	}
}

// nftChainAction builds an action that adds a table with one base chain, which must interrupt the traffic of the node's
// pods.
func nftChainAction(body string) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		repair := func() error { return f.runOnNode(f.target, "nft delete table inet foreign") }
		return repair, runUntilError(func() error { return f.runOnNode(f.target, "nft 'table inet foreign { chain filter { "+body+" }; }'") }, f.awaitInterruption)
	}
}

// runUntilError calls the steps in order, and returns the first error.
func runUntilError(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// awaitInterruption waits until the target node's trusted pod gets no more replies from the next node's trusted pod.
func (f *runningFault) awaitInterruption() error {
	probe := f.traffic.findUDPFlow(f.target.trustedPod, f.target.next.trustedPod, trustedPort)
	return f.await("the traffic stops", func() error {
		if time.Since(f.traffic.state(probe).lastReply) < 3*probeInterval {
			return fmt.Errorf("%s still gets replies", probe)
		}
		return nil
	})
}

// temporarilyAllowPort calls allow, and waits until a normally denied port is reachable from the target node's
// untrusted pod to the next node's trusted pod. It returns deny as the repair, and registers a check that the port is
// denied again afterward.
func (f *runningFault) temporarilyAllowPort(port uint16, allow, deny func() error) (func() error, error) {
	return f.temporarilyAllow(f.traffic.findUDPFlow(f.target.untrustedPod, f.target.next.trustedPod, port), allow, deny)
}

// temporarilyAllow is like temporarilyAllowPort for any denied flow.
func (f *runningFault) temporarilyAllow(probe *flow, allow, deny func() error) (func() error, error) {
	f.traffic.suspendDenial(probe)
	f.afterRepair(func() error { return f.awaitVerdict(probe, denied) })
	return deny, runUntilError(allow, func() error { return f.awaitVerdict(probe, allowed) })
}

func addNetworkPolicy(f *runningFault) (func() error, error) {
	return f.temporarilyAllowPort(networkPolicyPort, f.applyStep(fmt.Sprintf(extraNetworkPolicy, f.target.name, f.target.next.name, networkPolicyPort)),
		f.kubectlStep("delete", "--ignore-not-found", "--wait=false", "networkpolicy", "from-"+f.target.name))
}

func addClusterPolicy(f *runningFault) (func() error, error) {
	return f.temporarilyAllowPort(clusterPolicyPort, f.applyStep(fmt.Sprintf(extraClusterPolicy, f.target.name, f.target.next.name, clusterPolicyPort)),
		f.kubectlStep("delete", "--ignore-not-found", "--wait=false", "clusternetworkpolicy", "from-"+f.target.name))
}

// labelPod allows a port by labeling the untrusted pod. The label also changes the pod's identity (Kith's ID for a set
// of labels), which must not let the pod past the Admin-tier rule that denies it.
func labelPod(f *runningFault) (func() error, error) {
	pod := f.target.untrustedPod.pod.name
	return f.temporarilyAllowPort(podLabelPort, f.kubectlStep("label", "--overwrite", "pod", pod, "guest=true"), f.kubectlStep("label", "pod", pod, "guest-"))
}

func labelNamespace(f *runningFault) (func() error, error) {
	key := "open-" + f.target.next.name
	return f.temporarilyAllowPort(namespaceLabelPort, f.kubectlStep("label", "--overwrite", "namespace", "default", key+"=true"), f.kubectlStep("label", "namespace", "default", key+"-"))
}

// replacePod builds an action that creates a new pod, moves the test traffic to it as soon as it has a network, and
// deletes the old pod.
func replacePod(r endpointRole) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		e := f.target.endpoint(r)
		old := e.pod
		created, err := f.createPod(f.target, r)
		if err != nil {
			return nil, err
		}
		e.pod = created
		f.afterRepair(f.deletePod(old))
		return nil, f.attachPodSockets(e)
	}
}

// rotateMeshKeys starts a WireGuard key rotation. Once the command has succeeded, the rotation must complete without a
// second request, whatever other faults follow.
func rotateMeshKeys(f *runningFault) (func() error, error) {
	var requested struct{ Generation uint32 }
	f.afterRepair(func() error {
		return f.awaitEvery(cliInterval, "all nodes use the new keys", func() error {
			s := f.runStatus().decode()
			if !s.All(func(r fixture.AgentStatus) bool { return r.Keys.Settled >= requested.Generation }) {
				return fmt.Errorf("got %+v, want generation %d", s, requested.Generation)
			}
			return nil
		})
	})
	return nil, f.awaitEvery(cliInterval, "the rotation starts", func() error {
		out, err := f.cluster.KithOutput("mesh", "rotate", "-o", "json")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(out), &requested)
	})
}

func rotateGossipKey(f *runningFault) (func() error, error) {
	old := f.gossipKey
	f.afterRepair(func() error {
		return f.awaitAgentStatuses("all nodes drop the old key", func(r fixture.AgentStatus) bool {
			if len(r.Gossip.Keys) != 1 || r.Gossip.Keys[0] == old {
				return false
			}
			f.gossipKey = r.Gossip.Keys[0]
			return true
		})
	})
	// Retrying is safe, because the command resumes an interrupted rotation.
	return nil, f.awaitEvery(cliInterval, "the rotation completes", func() error { _, err := f.cluster.KithOutput("gossip", "rotate"); return err })
}

// killAction builds an action that kills a program. The fault counts as repaired once the kubelet has restarted the
// program.
func killAction(program string) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		killed, err := f.signal(f.target, program, unix.SIGKILL)
		return func() error { return f.awaitProcess(f.target, program, killed) }, err
	}
}

func freezeAgent(f *runningFault) (func() error, error) {
	stopped, err := f.signal(f.target, agentProgram, unix.SIGSTOP)
	if err != nil {
		return nil, err
	}
	repair := func() error { _, err := f.signal(f.target, agentProgram, unix.SIGCONT); return err }
	return repair, f.await("the agent stops", func() error { return requireStopped(stopped[0]) })
}

// starveAgent lets the agent run for only half a second in every four and a half, as on an overloaded node. Its
// messages are then late, but not lost.
func starveAgent(f *runningFault) (func() error, error) {
	return f.repeatInBackground(func() error {
		resume, err := freezeAgent(f)
		if resume == nil {
			return err
		}
		time.Sleep(4 * time.Second)
		err = errors.Join(err, resume())
		time.Sleep(500*time.Millisecond - pollInterval)
		return err
	}), nil
}

// reboot power-cycles the node. The fault counts as repaired once the agent's process runs, because the time until then
// depends on the kubelet and the API server, not on Kith.
func reboot(f *runningFault) (func() error, error) {
	n := f.target
	f.updateRecord(func(r *faultRecord) { r.rebooted = true })
	f.afterRepair(func() error {
		err := f.await("the agent is ready", func() error { return f.requireAgentReady(n) })
		f.updateRecord(func(r *faultRecord) { r.agentReadyAt = time.Now() })
		return errors.Join(err, f.attachPodSockets(n.trustedPod), f.attachPodSockets(n.untrustedPod))
	})
	// Wait for the API server to be ready, because one that is still starting would not survive an outage in the next
	// round.
	f.afterRepair(f.kubectlStep("get", "--raw", "/readyz"))
	return func() error { return f.awaitProcess(n, agentProgram, nil) }, f.powerCycle(n)
}

// rebootAndAwaitKubeProxy is a reboot that counts as repaired once kube-proxy also runs. An agent that has lost the
// stored API endpoints needs the API server's ClusterIP, and kube-proxy can back off for a minute after an API outage.
func rebootAndAwaitKubeProxy(f *runningFault) (func() error, error) {
	awaitAgent, err := rebootWithoutIPReuse(f)
	return func() error {
		return runUntilError(awaitAgent, func() error {
			return f.await("kube-proxy runs", func() error {
				return f.runOnNode(f.target, "curl --silent --fail --noproxy '*' --max-time 1 http://127.0.0.1:10256/livez")
			})
		})
	}, err
}

// flushNAT deletes the NAT mappings of the node's site. It cannot confirm the effect beyond conntrack's exit code,
// because traffic recreates the entries immediately.
func flushNAT(f *runningFault) (func() error, error) { return nil, f.cluster.FlushNAT(f.target.name) }

// disconnectUplink drops all traffic of a node, or of its site's router, without taking any link down.
func disconnectUplink(f *runningFault) (func() error, error) {
	return func() error { return f.cluster.Reconnect(f.target.name) }, runUntilError(func() error { return f.cluster.Disconnect(f.target.name) }, f.awaitInterruption)
}

// stallLane drops the data packets that the node receives on the lane that it uses. The lane's handshakes and the other
// lane keep working, as with CVE-2026-52945. The first byte of a WireGuard data packet is 4.
func stallLane(f *runningFault) (func() error, error) {
	repair, err := shellAction(`lane=$(ip route get $REMOTE_POD | grep -o 'dev kith[01]')
nft "table inet stall { chain filter { type filter hook input priority 0; udp dport 5182${lane#dev kith} @th,64,8 4 counter drop; }; }"`,
		"true", "nft delete table inet stall")(f)
	if err != nil {
		return nil, err
	}
	return repair, f.await("the lane drops data", func() error { return f.runOnNode(f.target, "nft list table inet stall | grep 'packets [1-9]'") })
}

func blockAPIServer(f *runningFault) (func() error, error) {
	repair := func() error { return f.whileNoReboot(f.cluster.UnblockAPIServer) }
	if err := f.whileNoReboot(f.cluster.BlockAPIServer); err != nil {
		return nil, err
	}
	if _, err := f.cluster.Kubectl(f.ctx, "get", "--raw", "/livez", "--request-timeout=1s"); err == nil {
		return repair, errors.New("the API server still responds")
	}
	return repair, nil
}

// routeViaPod adds a route with a pod as the next hop, as for a VPN gateway pod. It then restarts the agent, because
// the agent inspects the node's routes at startup.
func routeViaPod(f *runningFault) (func() error, error) {
	repair, err := shellAction("ip route add 203.0.113.0/24 via $POD", "ip route get 203.0.113.1 | grep $POD", "ip route del 203.0.113.0/24")(f)
	if err != nil {
		return nil, err
	}
	awaitRestart, err := killAction(agentProgram)(f)
	if err != nil {
		return repair, err
	}
	return repair, awaitRestart()
}

// changeMAC changes the MAC address inside the pod, as the tuning plugin does.
func changeMAC(f *runningFault) (func() error, error) {
	const foreign = "02:00:00:00:00:42"
	before, err := f.runInPod(f.target.trustedPod, "ip -brief link show eth0")
	if err != nil {
		return nil, err
	}
	set := func(mac string) error {
		_, err := f.runInPod(f.target.trustedPod, fmt.Sprintf("ip link set eth0 address %s; ip link show eth0 | grep %[1]s", mac))
		return err
	}
	return func() error { return set(strings.Fields(before)[2]) }, set(foreign)
}

// fillDisk keeps the agent's disk full while pods try to start. After the repair, a new pod must start.
func fillDisk(f *runningFault) (func() error, error) {
	fill := func() error { return f.cluster.FillStateDisk(f.target.name) }
	if err := fill(); err != nil {
		return nil, err
	}
	// Keep refilling the disk, as a runaway log would, so that freed space does not end the fault.
	stopFilling := f.repeatInBackground(fill)
	repair := func() error { return errors.Join(stopFilling(), f.cluster.FreeStateDisk(f.target.name)) }
	f.afterRepair(func() error { return f.startAndDeletePod(f.target) })
	// The agent appends to a file, so pods still start until that file's last block is full. A long fault therefore
	// starts pods until one fails. A short fault starts only one.
	const maxPods = 12
	for range maxPods {
		p, err := f.createPod(f.target, roleIdle)
		if err == nil {
			err = f.await("the runtime tries to start the pod", func() error { return f.sandboxes.requireAttempt(p.name) })
		}
		if err != nil || f.sandboxes.isFailing(p.name) || f.step.holdFor < statusLimit {
			f.afterRepair(f.deletePod(p))
			return repair, err
		}
		if err := f.deletePod(p)(); err != nil {
			return repair, err
		}
	}
	return repair, fmt.Errorf("%d pods started on the full disk, want a failure", maxPods)
}
