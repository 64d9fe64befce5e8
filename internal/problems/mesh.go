package problems

import (
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

var tunnelProblems = []Entry{
	{
		Code: agentapi.CodePeersSilent, Severity: agentapi.SeverityError, Grace: 10 * time.Second, // allows for a restart of the agent
		Meaning: "A live node does not respond through the tunnel.",
		Effect:  "Its pods are unreachable from the reporting node.",
		Remedy:  "Check that firewalls allow both WireGuard ports (by default UDP 51820 and 51821) between the nodes.",
	},
	{
		Code: CodeTunnelMissing, Severity: agentapi.SeverityError,
		Meaning: "A node's agent is ready, but there is no tunnel to it.",
		Effect:  "Its pods are unreachable from the reporting node.",
		Remedy:  "Resolve the other problems reported for that node.",
	},
	{
		Code: CodeTunnelUnconfirmed, Severity: agentapi.SeverityUnknown,
		Meaning: "A running node has not answered a probe through the tunnel since the reporting agent started.",
		Effect:  "Whether its pods are reachable is not known yet.",
		Remedy:  "Run kith status again. A new tunnel takes a few seconds, or about 30 between sites.",
	},
	{
		Code: agentapi.CodeReversePathConflict, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect, UnknownIf: agentapi.CauseCheckFailed,
		Meaning: "Another firewall has a [strict reverse path check](../operations/reverse-path.md) that ignores packet marks. `LimitedEffect` means that only the idle lane is affected.",
		Effect:  "It drops some traffic from other nodes' IPs, and replies through egress gateways.",
		Remedy:  "Use `fib saddr . mark . iif` or `-m rpfilter --validmark` in that rule. For firewalld, upgrade it or set `IPv6_rpfilter=no`.",
	},
	{
		Code: agentapi.CodeRouteConflict, Severity: agentapi.SeverityError,
		Meaning: "Another route or routing rule overrides Kith's.",
		Advice:  "[Remove or bypass it](../operations/drift.md#route-conflicts). Give a rule that captures traffic to node IPs a priority of 10 or more.",
	},
	{
		Code: agentapi.CodeRouteCheckFailed, Severity: agentapi.SeverityWarning,
		Meaning: "The agent cannot read the node's routes.",
		Advice:  "Check with `ip route get POD_IP` on the node.",
	},
	{
		Code: agentapi.CodeNodeMissing, Severity: agentapi.SeverityError,
		Meaning: "The agent's Node object does not exist.",
		Effect:  "Other nodes remove it from the mesh.",
		Remedy:  "Restart its kubelet so that it registers again.",
	},
	{
		Code: agentapi.CodePodCIDRMissing, Severity: agentapi.SeverityError,
		Meaning: "The Node has no pod CIDR.",
		Effect:  "Pods cannot start on it.",
		Remedy:  "Check that kube-controller-manager runs with --allocate-node-cidrs and --cluster-cidr.",
	},
	{
		Code: CodePodCIDRFamilyMissing, Severity: agentapi.SeverityWarning,
		Meaning: "Only some of the queried Nodes have a pod CIDR of an IP family, as during a [conversion to dual stack](../install/dual-stack.md).",
		Effect:  "In that IP family, its pods have no IP, and the node and its NodePorts reach no pods.",
		Remedy:  "Pod CIDRs cannot change. Drain the node, delete its Node and reboot it, as in docs/install/dual-stack.md.",
	},
	{
		Code: agentapi.CodePodCIDRRefused, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "A pod CIDR failed [validation](../concepts/node-trust.md#pod-cidr-validation). It is an error if a tunnel fails for that reason.",
		Effect:  "The CIDR is not routed, and no pod gets an IP from it.",
		Advice:  "Correct the Node, or [the pod range](../concepts/pod-range.md#enlarge-the-range).",
	},
	{
		Code: agentapi.CodePodRangeDropsHost, Severity: agentapi.SeverityWarning, Grace: 30 * time.Second, Retention: 5 * time.Minute,
		Meaning: "The node keeps dropping packets for an address that is in the [pod range](../concepts/pod-range.md), but in no Node's pod CIDR.",
		Effect:  "If a real host has that address, the node and its pods cannot connect to it.",
		Remedy:  "Add a route to the host's network on each node, or set podCIDRs to a range without it. If no host has the address, correct the client.",
	},
	{
		Code: agentapi.CodeLocalNetworkOverlap, Severity: agentapi.SeverityWarning,
		Meaning: "The subnet of one of the node's interfaces, such as Docker's `docker0`, overlaps a pod CIDR.",
		Effect:  "Kith drops the packets of that network's hosts whose IPs are in a pod CIDR, as comes-in-clear.",
		Remedy:  "Move that network out of the pod range. For Docker, set bip and default-address-pools in /etc/docker/daemon.json.",
	},
	{
		Code: agentapi.CodePodCIDRCoversLocalServer, Severity: agentapi.SeverityWarning,
		Meaning: "A gateway or DNS server has appeared inside a pod CIDR that is in use.",
		Effect:  "The CIDR stays in use, so traffic to that address goes to the pod network.",
		Remedy:  "Unless it is a pod's IP, move it out of the pod range.",
	},
	{
		Code: agentapi.CodeNodeAddressRefused, Severity: agentapi.SeverityWarning,
		Meaning: "A Node's address belongs to a pod, a Service or another node.",
		Effect:  "Policies do not treat the address as that node's.",
		Remedy:  "Check the Node's status.addresses and its kubelet's --node-ip. If the address belonged to a machine that is gone, delete that Node.",
	},
	{
		Code: agentapi.CodePeerEndpointUnusable, Severity: agentapi.SeverityWarning,
		Meaning: "A node advertises no usable WireGuard endpoint.",
		Effect:  "The tunnel works only if that node initiates it.",
		Remedy:  "Check its InternalIP and the underlay section of Kith's configuration.",
	},
	{
		Code: agentapi.CodeUnderlayAddressLost, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "No address of the node matches the configuration any more. `TrafficLost` means that the node has lost another IP that its Node lists.",
		Effect:  "The node keeps advertising its previous address.",
		Remedy:  "Check the node's interfaces.",
	},
	{
		Code: agentapi.CodeUnderlayMTUTooSmall, Severity: agentapi.SeverityWarning,
		Meaning: "The tunnel cannot carry IPv6's minimum MTU.",
		Effect:  "Large IPv6 packets between pods may be dropped.",
		Remedy:  "Increase the MTU of the node network, or correct underlay.mtu.",
	},
	{
		Code: agentapi.CodeMeshUpdateFailed, Severity: agentapi.SeverityWarning, ProtectionOnly: true, ErrorAfter: rolloutStepTime,
		Meaning: "The agent cannot read its devices or save its keys.",
		Advice:  "Check that `/var/lib/kith` is writable and has space.",
	},
	{
		Code: agentapi.CodeLaneStalled, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "One lane delivers no data to or from a node, while the other does. `TrafficLost` means that traffic cannot move to the other lane.",
		Effect:  "Traffic uses the other lane, and key rotations wait.",
		Remedy: "Check that firewalls allow the lane's UDP port in both directions. If they do, reboot the node that receives no data " +
			"into a kernel with the fix for CVE-2026-52945.",
		Advice: "See [stalled lanes](../concepts/encryption.md#stalled-lanes).",
	},
	{
		Code: agentapi.CodePresharedKeyMissing, Severity: agentapi.SeverityWarning,
		ProtectionOnly: true, Grace: 30 * time.Second, ErrorAfter: rolloutStepTime,
		Meaning: "Traffic to a node has no preshared key, because the negotiation has not finished.",
		Effect:  "The traffic is encrypted, but has no post-quantum protection.",
		Remedy:  "Check that both agents run, can write to their disks, and reach each other's gossip port.",
		Advice:  "See [preshared keys](../concepts/encryption.md#post-quantum-preshared-keys).",
	},
}

var nodeTrafficProblems = []Entry{
	{
		Code: agentapi.CodeNodeTrafficUnencrypted, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseRollout,
		ProtectionOnly: true, ErrorAfter: rolloutStepTime,
		Meaning: "A node does not advertise `encryptPodsToNodes` or `encryptNodes`, its kernel lacks an option, or the kernel does [not route its address](../concepts/node-encryption.md#routing) into the tunnel. `Rollout` is the first case, and its time counts from the rollout's last progress.",
		Advice:  "Finish the rollout, correct `nodeTraffic.cidrs`, or check `ip rule`.",
	},
	{
		Code: agentapi.CodeCleartextFromPeer, Severity: agentapi.SeverityWarning, ProtectionOnly: true, ErrorAfter: rolloutStepTime,
		Retention: 30 * time.Second, // two polls of the writer of Events
		Meaning:   "Packets from a node that should encrypt [arrive outside the tunnel](../concepts/node-encryption.md#unencrypted-packets-from-other-nodes).",
		Effect:    "These connections and their replies are not encrypted.",
		Remedy:    "This is expected from a reboot until the node's agent is ready. Otherwise check that agent, and whether another host uses the address.",
	},
	{
		Code: agentapi.CodeDuplicateNodeAddress, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "Two Nodes have the same IP. `TrafficLost` applies within one site, as when a new node reuses the IP of a dead Node.",
		Effect:  "Traffic to the address reaches only the node that had it first, or neither, if it uses the tunnel. Traffic between pods is not affected.",
		Remedy:  "Give every node in every site its own IP (the kubelet's --node-ip), or delete the Node that no longer exists.",
	},
	{
		Code: CodeSiteMismatch, Severity: agentapi.SeverityError,
		Meaning: "Nodes with the same site label, or without one, do not reach each other directly, and appear to be in different networks.",
		Effect:  "Nodes of one site contact each other at their own IPs, so gossip and new tunnels between them fail.",
		Advice:  "Give each network [its own site label](../install/sites.md).",
	},
	{
		Code: agentapi.CodeHubMissing, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "The cluster has several sites, but no hub. `kith status` sets `TrafficLost` if a tunnel between sites is down.",
		Effect:  "Nodes behind NAT cannot reach other sites.",
		Advice:  "[Annotate a node](../install/sites.md) with its public IP.",
	},
	{
		Code: agentapi.CodeHubEndpointInvalid, Severity: agentapi.SeverityWarning,
		Meaning: "A hub's endpoint cannot be used.",
		Effect:  "The node keeps its last valid endpoint, or is not a hub.",
		Advice:  "Correct `mesh.kith.network/endpoint`.",
	},
	{
		Code: agentapi.CodeHubUnreachable, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost, Grace: 10 * time.Second,
		Meaning: "A hub does not respond. `TrafficLost` means that no hub does.",
		Advice:  "Check its agent, its endpoint, [its ports](../install/sites.md#ports-to-open) and this node's clock.",
	},
	{
		Code: agentapi.CodeSitesUnsupported, Severity: agentapi.SeverityWarning,
		Meaning: "The agent of a node in another site does not advertise support for sites yet. It is still starting or, with " +
			"`encryptPodsToNodes: false`, has not seen the second site.",
		Effect: "It is reached only at its own address, without a relay.",
		Remedy: "Unless it is still joining, upgrade its agent.",
		Advice: "If it has this version, check that it reaches the API server.",
	},
	{
		Code: agentapi.CodeMigrationUnencrypted, Severity: agentapi.SeverityWarning,
		Meaning: "A node still uses the previous CNI plugin.",
		Effect:  "Traffic to and from its pods is not encrypted, and Kith enforces no policies there.",
		Remedy:  "Continue the migration.",
		Advice:  "See [the procedure](../install/migration.md).",
	},
}

var gossipProblems = []Entry{
	{
		Code: agentapi.CodeGossipPortBlocked, Severity: agentapi.SeverityError,
		Grace:   7 * time.Second, // longer than a probe's interval and timeout, so a stopped agent misses a probe first
		Meaning: "A node responds through the tunnel, but not on the gossip TCP port.",
		Effect:  "Key rotation and the negotiation of preshared keys stall.",
		Advice:  "Open the port, and use one `gossip.port` on all nodes.",
	},
	{
		Code: CodeGossipMemberDown, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseUnconfirmed,
		Meaning: "A node is not alive in gossip. It is `Unconfirmed` until both agents are ready and have run for 30 seconds.",
		Effect:  "It receives no gossip, which can delay key rotation.",
		Remedy:  "Check that its agent is running, and that firewalls allow the gossip port (by default TCP and UDP 7950).",
	},
	{
		Code: agentapi.CodeGossipDropped, Severity: agentapi.SeverityWarning, Retention: 5 * time.Minute,
		Meaning: "A node's gossip exceeded [a limit](gossip.md#dropped-gossip-traffic) in the last five minutes.",
		Effect:  "Updates from it may be delayed.",
		Remedy:  "If this persists, check which process on that node sends to the gossip port. It is expected after the reporting node was paused.",
	},
	{
		Code: agentapi.CodeGossipKeyWanted, Severity: agentapi.SeverityWarning,
		Meaning: "The Secret `kith-gossip` is invalid, or is missing and not restored yet.",
		Effect:  "Agents ignore the invalid entry, and a node without a gossip key cannot join.",
		Remedy:  "Correct the Secret.",
		Advice:  "See [its format](../operations/key-rotation.md#gossip-key).",
	},
	{
		Code: CodeKeyRotationWaiting, Severity: agentapi.SeverityWarning,
		Meaning: "A node keeps a rotation from starting, or has not followed one for a minute.",
		Effect:  "The current keys stay in use.",
		Remedy:  "If this persists, check its agent and its gossip port.",
	},
	{
		Code: agentapi.CodeSigningKeyChanged, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseKeyNotAccepted,
		Meaning: "A Node's signing key differs from the pinned key. `kith status` sets `KeyNotAccepted` if the node's agent really uses the new key.",
		Effect:  "Only claims signed with the pinned key are accepted.",
		Advice:  "If it was reimaged, [accept the key](../operations/key-rotation.md#accept-a-new-signing-key). Otherwise, check who modified the Node.",
	},
	{
		Code: agentapi.CodeDuplicateWireGuardKey, Severity: agentapi.SeverityError,
		Meaning: "A node uses another node's WireGuard key.",
		Effect:  "There is no tunnel to it.",
		Remedy:  "On the node that was copied from the other, delete /var/lib/kith/wireguard.keys and restart the agent.",
	},
	{
		Code: agentapi.CodeClaimMissing, Severity: agentapi.SeverityWarning,
		Meaning: "A Node has no valid claim.",
		Effect:  "There is no tunnel to it.",
		Remedy:  "Unless it is still joining, check that its agent is running.",
	},
	{
		Code: agentapi.CodeClaimNotPublished, Severity: agentapi.SeverityWarning,
		Meaning: "The agent's current claim is not on its Node.",
		Effect:  "Other nodes learn its keys only through gossip.",
		Remedy:  "Check the agent's log for errors from the API server.",
	},
	{
		Code: agentapi.CodeClaimRejected, Severity: agentapi.SeverityWarning, Retention: time.Hour,
		Meaning: "A node's claims failed verification in the last hour.",
		Effect:  "They did not change the mesh.",
		Remedy:  `Search the agent's log for "claim rejected".`,
		Advice:  "Look up [the cause](gossip.md#rejected-claims).",
	},
}
