package main

// runtimeMutants returns faults that show only with particular container runtimes, or when a runtime omits a DEL.
func runtimeMutants() []mutant {
	const abandoned, localpod = "cni/server/abandoned.go", "agent/localpod"
	const releaseTest = "TestAddReleasesOnlyAbandonedAttachments"
	return []mutant{
		{
			name: "the conflist allows GC", file: "cni/conflist/conflist.go",
			right: "DisableGC:    true,", wrong: "DisableGC:    false,",
			pkg: "./cni/conflist", test: "TestUpgradeDisablesGCInExistingList",
		},
		{
			name: "a GC that lists nothing detaches running pods", file: "cni/operations.go",
			right: "len(r.Config.ValidAttachments) == 0", wrong: "false",
			pkg: "./cni", test: "TestGCThatListsNothingKeepsRunningSandboxes",
		},
		{
			name: "containerd 1.x is offered CNI 1.1.0", file: "cni/conflist/conflist.go",
			right: `"containerd": {2, 0}`, wrong: `"containerd": {1, 0}`,
			pkg: "./cni/conflist", test: "TestNewestCNIVersionIsOfferedOnlyToRuntimesThatReadIt", wantOutput: "containerd://1.7",
		},
		{
			name: "each failed attempt to start a pod leaks an IP", file: "cni/server/operations.go",
			right: "s.releaseAbandoned(ctx, r, scope)", wrong: "_ = scope",
			pkg: "./cni/server", test: releaseTest, wantOutput: "earlier_attempt",
		},
		{
			name: "an ADD detaches a running sandbox whose mount is gone", file: abandoned,
			right: "slices.Contains(links, a.HostInterface)", wrong: "slices.Contains(links, a.IfName)",
			pkg: "./cni/server", test: releaseTest, wantOutput: "without_a_mount",
		},
		{
			name: "a force-deleted pod's failed start is reported for its successor", file: localpod + "/localpod.go",
			right: "pod.UID == cmp.Or(p.StaticUID, p.UID)", wrong: "true",
			pkg: "./" + localpod, test: "TestFailedAddOfForceDeletedPodIsNotReportedForItsSuccessor",
		},
	}
}
