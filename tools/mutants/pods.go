package main

import "slices"

// podEnvironmentMutants returns faults that let a node's routes, disk or other CNI plugins cut off its pods, or that
// fail to report it.
func podEnvironmentMutants() []mutant {
	return slices.Concat(localPodCIDRMutants(), fullDiskMutants(), podMACMutants(), podProblemReportingMutants())
}

func localPodCIDRMutants() []mutant {
	return []mutant{
		{
			name: "a pod counts as a gateway", file: "overlay/wireguard/reserved.go", tags: kernelTag,
			right: " && !isPodVeth(linkIndex)", wrong: "",
			pkg: "./overlay/wireguard", test: "TestPodsAreNotGateways",
		},
		{
			name: "a later gateway withdraws a granted pod CIDR", file: "overlay/grant.go",
			right: "bounds = g.boundsForPriorGrants", wrong: "bounds = g.bounds",
			pkg: "./overlay", test: "TestGrantedCIDRSurvivesALaterGatewayOrDNSServer",
		},
		{
			name: "the mesh address refuses its own pod CIDR", file: "overlay/grant.go",
			right: "known.node == i && n.listsMeshAddress(cidr, known.addr)", wrong: "false",
			pkg: "./overlay", test: "TestPodCIDRIsAcceptedWhenNodeStatusListsItsWireGuardIP",
		},
	}
}

func fullDiskMutants() []mutant {
	const pkg, test = "./cni/ipam", "TestFullDiskAndRestartsNeitherLoseNorDuplicateAnIP"
	return []mutant{
		{
			name: "DEL fails on a full disk", file: "cni/ipam/store.go",
			right: "s.releaseInMemory(k)", wrong: "return err",
			pkg: pkg, test: test,
		},
		{
			name: "a restart on a full disk revives a deleted attachment", file: "cni/ipam/tombstones.go",
			right: "s.tombstones != nil && s.tombstones.Put(k) == nil", wrong: "false",
			pkg: pkg, test: test,
		},
		{
			name: "an old tombstone frees a new attachment's IP", file: "cni/ipam/store.go",
			right: "err = s.removeTombstones()", wrong: "err = nil",
			pkg: pkg, test: test,
		},
		{
			name: "DEL without an agent fails on a full disk", file: "cni/client/client.go",
			right: "isDiskFull(err) && unavailable.agentStopped()", wrong: "false && unavailable.agentStopped()",
			pkg: "./cni/client", test: "TestDelSucceedsOnAFullDiskOnlyIfTheAgentIsStopped",
		},
	}
}

func podMACMutants() []mutant {
	return []mutant{
		{
			name: "the node keeps a pod's old MAC address", file: "cni/repair/podside.go",
			right: "if mac != a.PodMAC {", wrong: "if false {",
			pkg: "./cni/repair", test: "TestPodWithoutNetworkIsReportedUntilItIsRepaired",
		},
		{
			name: "the node adopts the MAC address of a VM's bridge port", file: "cni/veth/podside.go", tags: kernelTag,
			right: " || link.Attrs().MasterIndex != 0", wrong: "",
			pkg: "./cni/veth", test: "TestPodInterfaceTakenOverByVMIsReportedAsUnmanaged",
		},
		{
			name: "the deletion of a pod's gateway neighbor goes unnoticed", file: "cni/veth/podwatch.go", tags: kernelTag,
			right: "unix.RTNLGRP_NEIGH, ", wrong: "",
			pkg: "./cni/plugin", test: "TestPodKeepsItsNetworkWhenItsMACAddressChanges", failsByTimeout: true,
		},
	}
}

func podProblemReportingMutants() []mutant {
	const starts, test = "agent/localpod/start_tracker.go", "TestStartTrackerReportsOnlyPersistentFailures"
	return []mutant{
		{
			name: "an ADD is refused while the agent starts", file: "cni/server/operations.go",
			right: "if s.Started != nil {", wrong: "if false {",
			pkg: "./cni/server", test: "TestOnlyAddWaitsForTheAgentToStart", wantOutput: "ADD during startup",
		},
		{
			name: "failing pod starts are not reported", file: starts,
			right: "err != nil && !reportedElsewhere(err)", wrong: "false",
			pkg: "./agent/localpod", test: test, wantOutput: "persistent",
		},
		{
			name: "a failed pod start is reported forever", file: starts,
			right: "!wanted || !a.runningOrRecentlyFailed(now)", wrong: "!wanted",
			pkg: "./agent/localpod", test: test, wantOutput: "no further attempt",
		},
		{
			name: "a static pod without a mirror pod is not explained", file: starts,
			right: "if !inAPI {", wrong: "if false {",
			pkg: "./agent/localpod", test: test, wantOutput: "static pod",
		},
		{
			name: "a static pod loses its mirror pod unnoticed", file: "agent/localpod/localpod.go",
			right: "a.Complete && isStaticPod(a.Pod)", wrong: "false",
			pkg: "./agent/localpod", test: "TestStaticPodWithoutAMirrorPodIsReported",
		},
		{
			name: "kith why takes a multicast group for an external host", file: "policy/why/plan.go",
			right: "return a.IsMulticast() || ", wrong: "return ",
			pkg: "./policy/why", test: "TestMulticastFromPodIsNotForwarded",
		},
		{
			name: "kith why overlooks a route through a pod", file: "policy/why/hosttrace/unsupported_traffic.go", tags: kernelTag,
			right: "err == nil && pod.HostInterface == link.Attrs().Name", wrong: "err == nil && link == nil",
			pkg: "./policy/why/hosttrace", test: "TestInspectReportsTrafficDroppedByDesign",
		},
	}
}
