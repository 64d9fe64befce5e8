package main

// vethRepairMutants returns faults that restore a deleted pod's route, or let a repair interfere with a CNI operation.
func vethRepairMutants() []mutant {
	const pkg, file = "./cni/repair", "cni/repair/repair.go"
	return []mutant{
		{
			name: "a deleted pod's route comes back", file: file,
			right: "if !exists || !a.Complete {", wrong: "if a = d.Attachment; false && exists {",
			pkg: pkg, test: "TestDeletedAttachmentIsNotRestored",
		},
		{
			name: "an interface is repaired during its ADD", file: "cni/hostside.go",
			right: "if !a.Complete {", wrong: "if false {",
			pkg: "./cni", test: "TestEachHostSideVethDifferenceIsReported/ADD_is_running",
		},
		{
			name: "an interface is repaired during a CNI operation", file: "cni/server/locks.go",
			right: "case lock.semaphore <- struct{}{}:\n\tdefault:\n\t\tl.releaseRef(id, lock)\n\t\tl.global.Release(1)\n\t\treturn nil, false", wrong: "case lock.semaphore <- struct{}{}:\n\tdefault:\n\t\treturn func() {}, true",
			pkg: "./cni/server", test: "TestExternalContainerLockExcludesCNIOperations", wantOutput: "TryLock succeeded during ADD",
		},
		{
			name: "an interface is repaired while its DEL is pending", file: "cni/server/server.go",
			right: "if free && s.Pending.Has(k) {", wrong: "if false {",
			pkg: "./cni/server", test: "TestExternalContainerLockExcludesCNIOperations", wantOutput: "a DEL is pending",
		},
		{
			name: "the end of a CNI operation triggers no repair check", file: "cni/server/locks.go",
			right: "return func() { l.unlockContainer(id, lock); l.onUnlock() }, nil", wrong: "return func() { l.unlockContainer(id, lock) }, nil",
			pkg: "./cni/server", test: "TestExternalContainerLockExcludesCNIOperations", failsByTimeout: true, wantOutput: "Ended was not called",
		},
		{
			name: "repeated repairs do not back off", file: file,
			right: "if r.count < repairsBeforeBackoff {", wrong: "if true {",
			pkg: pkg, test: "TestRepeatedChangesAreReportedAndRateLimited",
		},
	}
}

// driftWatchMutants returns faults in detecting and reverting external changes to pod interfaces and mesh devices.
func driftWatchMutants() []mutant {
	const veth, kernel = "./cni/veth", "cni/veth/watch.go"
	return []mutant{
		{
			name: "a deleted neighbor entry is not noticed", file: kernel, tags: kernelTag,
			right: "case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:\n\t\treturn w.isHostSideIndex(m.Index()) && mayBePodNeighbor(m)", wrong: "case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:\n\t\treturn false",
			pkg: veth, test: "TestHostSideChangesAreDetectedAndRestored/ip_neigh_del_10.1.0.2_dev_HOST", failsByTimeout: true, wantOutput: "no change was signaled",
		},
		{
			name: "a pod can trigger reads of all host-side veths at will", file: kernel, tags: kernelTag,
			right: "return m.Header.Type == unix.RTM_DELLINK ||", wrong: "return true ||",
			pkg: veth, test: "TestPodInterfaceFlapsDoNotTriggerHostSideReads", wantOutput: "triggers a read of all host sides",
		},
		{
			name: "a route that is replaced is not noticed", file: kernel, tags: kernelTag,
			right: "return m.Header.Flags&unix.NLM_F_REPLACE != 0 && isHostRoute(m.Data)", wrong: "return false",
			pkg: veth, test: "TestHostSideChangesAreDetectedAndRestored/ip_route_replace_10.1.0.2_dev_lo", failsByTimeout: true, wantOutput: "no change was signaled",
		},
		{
			name: "disabled IPv4 forwarding is not noticed", file: kernel, tags: kernelTag,
			right: "unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,\n", wrong: "unix.RTNLGRP_IPV6_NETCONF,\n",
			pkg: veth, test: "TestDisablingForwardingTriggersChangeNotification", failsByTimeout: true, wantOutput: "no change was signaled",
		},
		{
			name: "a foreign interface with a pod veth's name is restored", file: "cni/veth/restore.go", tags: kernelTag,
			right: "if !isHostSide(link) {\n\t\treturn fmt.Errorf(\"restore %s: not the host side of an attachment\"", wrong: "if false {\n\t\treturn fmt.Errorf(\"restore %s: not the host side of an attachment\"",
			pkg: veth, test: "TestRestoreRejectsNonVethWithSameName", wantOutput: "restored a bridge",
		},
		{
			name: "sysctl changes on the mesh devices are not noticed", file: "overlay/wireguard/watch.go", tags: kernelTag,
			right: "unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,", wrong: "unix.RTNLGRP_IPV6_ROUTE,",
			pkg: "./overlay/wireguard", test: "TestExternalChangesAreReverted", failsByTimeout: true, wantOutput: "Changed did not fire",
		},
	}
}
