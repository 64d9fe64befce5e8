package main

// recordedNameMutants returns faults that lose or misuse the domain names of recorded connections.
func recordedNameMutants() []mutant {
	return []mutant{
		{
			name: "the next agent forgets DNS answers", file: "policy/fqdn/recent_answers.go",
			right: "if saved, found := t.takeSavedPod(client, now); found {", wrong: "if saved, found := (compile.DNSClient{}), false; found {",
			pkg: "./policy/fqdn", test: "TestSavedAnswersApplyToDomainsGainedAcrossRestart",
		},
		{
			name: "a stopping agent withholds no DNS responses", file: "policy/fqdn/tracker.go",
			right: "if agentCtx.Err() != nil {", wrong: "if false {",
			pkg: "./policy/fqdn", test: "TestStoppingAgentWithholdsAnswersThatWouldBeBlocked",
		},
		{
			name: "DNS responses to pods without rules are delayed", file: "policy/fqdn/tracker.go",
			right: "\t\tif client.RecordOnly {", wrong: "\t\tif false {",
			pkg: "./policy/fqdn", test: "TestPodWithoutRulesIsNeitherDelayedNorReported",
		},
		{
			name: "a record is named before its DNS answer is inspected", file: "policy/flow/observe/batch.go",
			right: "o.AwaitNames(ctx)", wrong: "_ = ctx",
			pkg: "./policy/flow/observe", test: "TestRecordWaitsForUndelayedDNSAnswer",
		},
		{
			name: "one-way UDP ends with its DNS answer", file: "policy/compile/fqdn_chains.go", tags: kernelTag,
			right: "ruleset.State{States: ruleset.StateNew}, ruleset.Unconfirmed{})", wrong: "ruleset.State{States: ruleset.StateNew})",
			pkg: "./policy/internal/datapathtest", test: "TestOneWayUDPOutlivesItsDNSAnswer", failsByTimeout: true,
		},
		{
			name: "policies allow only the recorded form of a connection", file: "cli/internal/cluster/flow_source.go",
			right: "t.Records = withImpliedRecords(t.Records)", wrong: "",
			pkg: "./cli", test: "TestPodThatCallsItsOwnServiceGetsRulesForMoreReplicas",
		},
		{
			name: "a dry run ignores aliases", file: "policy/diff/recorded_flows.go",
			right: "names = s.Destination.Domains()", wrong: "_ = names",
			pkg: "./cli", test: "TestDryRunAcceptsRuleForAnAlias",
		},
		{
			name: "IPs beside a domain are widened", file: "policy/suggest/classify.go",
			right: "&& hasDomain[t.withoutDestination()]", wrong: "&& len(hasDomain) < 0",
			pkg: "./cli", test: "TestIPsBesideADomainAreNotWidened",
		},
		{
			name: "an open connection gets a name that the kernel does not know", file: "cli/internal/cluster/merge_records.go",
			right: "r.Direction != flow.Egress || r.IsLongLived() ||", wrong: "r.Direction != flow.Egress ||",
			pkg: "./cli", test: "TestOpenConnectionNeedsAnIPRuleOnlyWithoutAName",
		},
	}
}

// historyMutants returns faults that make the traffic history, or a preview from it, wrong after restarts, bursts and
// moves of pods.
func historyMutants() []mutant {
	return []mutant{
		{
			name: "namespaces share one limit of records", file: "policy/flow/observe/backlog.go",
			right: "\tnamespace := b.namespaceOf(e)", wrong: "\tnamespace := \"\"",
			pkg: "./policy/flow/observe", test: "TestFloodLosesOnlyItsOwnNamespacesRecords",
		},
		{
			name: "a delayed flow gets the pods and policies of a later time", file: "agent/policy.go", tags: kernelTag,
			right: "return pc.flowObserver.Drain(ctx)", wrong: "return nil",
			pkg: "./agent", test: "TestDelayedFlowKeepsThePodAndPolicyOfItsTime", wantOutput: "want one of shop/client",
		},
		{
			name: "the history samples connections", file: "policy/flow/capture/reader.go", tags: kernelTag,
			right: "if !r.NeverSample {", wrong: "if true {",
			pkg: "./policy/flow/capture", test: "TestAllConnectionsReportsALastingFloodInFull",
		},
		{
			name: "every client on a pod's node is taken for the kubelet", file: "policy/flow/observe/observe.go",
			right: " && o.localPods.countAsProbe(e):", wrong: ":",
			pkg: "./policy/flow/observe", test: "TestNodesClientsAreRecordedButProbesAreNot",
		},
		{
			name: "a diff shares verdicts between namespaces", file: "policy/diff/port_profile.go",
			right: "ac.roleFlags, sameNamespace)", wrong: "ac.roleFlags, 0*sameNamespace)",
			pkg: "./policy/diff", test: "TestDiffContainsExactlyTheFlowsWhoseVerdictChanges",
		},
		{
			name: "a dry run assumes that pods stay on their node", file: "policy/diff/recorded_flows.go",
			right: "first.variant.breaksAfterMove(evaluators)", wrong: "false",
			pkg: "./policy/diff", test: "TestConnectionWithOwnNodeNeedsARule",
		},
		{
			name: "side effects of restarts count as denials", file: "policy/flow/observe/batch.go",
			right: "records[i].Stray = strayOf(", wrong: "_ = strayOf(",
			pkg: "./policy/flow/observe", test: "TestSideEffectsOfRestartsAreStray",
		},
		{
			name: "a client's history lacks denials by other namespaces", file: "policy/history/recorder/observation.go",
			right: "o.Source.Namespace == o.Destination.Namespace", wrong: "true",
			pkg: "./policy/history/recorder", test: "TestClientsHistoryHasDenialByAnotherNamespace",
		},
		{
			name: "a history never outgrows format 1", file: "policy/history/limits.go",
			right: "b.limit = usage{MaxEntries, MaxBytes}", wrong: "_ = b",
			pkg: "./policy/history/recorder", test: "TestNamespaceWith200WorkloadsFits",
		},
	}
}

// suggestionMutants returns faults that make suggested, converted or declined policies differ from what the user
// was told.
func suggestionMutants() []mutant {
	return []mutant{
		{
			name: "suggested selectors use the labels of one run", file: "policy/suggest/snapshot.go",
			right: "withoutRunLabels(byNamespace[name], isLive)", wrong: "byNamespace[name]",
			pkg: "./policy/suggest", test: "TestRulesHoldForTheNextRun",
		},
		{
			name: "a policy by namespace undoes a stricter one", file: "policy/suggest/namespace_scope.go",
			right: "scope.subject = joinExclusions(exclusions)", wrong: "scope.subject = joinExclusions(exclusions[:0])",
			pkg: "./cli", test: "TestSuggestedPoliciesSurviveFailoversAfterEachStep",
		},
		{
			name: "members get only their recorded ports", file: "policy/suggest/statefulset_members.go",
			right: "if !s.hasStatefulSet() ||", wrong: "if s != nil ||",
			pkg: "./cli", test: "TestSuggestedPoliciesSurviveFailoversAfterEachStep",
		},
		{
			name: "a standby is a workload of its own", file: "policy/suggest/templates.go",
			right: "shared != nil && hasTemplate", wrong: "false",
			pkg: "./cli", test: "TestSuggestedPoliciesSurviveFailoversAfterEachStep",
		},
		{
			name: "every client on the API server's node is the API server", file: "policy/suggest/rules.go",
			right: "case t.mayComeFromAnyNode():", wrong: "case false:",
			pkg: "./policy/suggest", test: "TestClientOnTheAPIServersNodeIsTheAPIServerOnlyForAWebhook",
		},
		{
			name: "a public port gets a rule for each client", file: "policy/suggest/rules.go",
			right: "kind == publicClients && public.likely[t.portText()]", wrong: "false",
			pkg: "./policy/suggest", test: "TestPortWithClientsInManyNetworksIsPublic",
		},
		{
			name: "suggest ignores that nodes forward a Service's clients", file: "policy/suggest/service_clients.go",
			right: "len(cs.Nodes) == 1", wrong: "true",
			pkg: "./cli", test: "TestSuggestedPoliciesHoldUnderOtherPlacements",
		},
		{
			name: "the pod range has no room for a new node", file: "policy/frontend/pod_range.go",
			right: "min(bits, cidr.Bits())", wrong: "cidr.Bits()",
			pkg: "./cli", test: "TestSuggestedPoliciesHoldUnderOtherPlacements",
		},
		{
			name: "a declined trial keeps its policies", file: "cli/trial/undo.go",
			right: "writes = append(writes, t.deletion(o.resource, o.trialObject))", wrong: "_ = writes",
			pkg: "./cli/trial", test: "TestTrialExpiresNewVersionAndRestoresOld",
		},
		{
			name: "convert is silent about native ipBlocks that gain pods", file: "cli/convert/convert.go",
			right: "in.policies = append(in.policies, o.widenedNativePolicies(in.nativeObjects)...)", wrong: "",
			pkg: "./cli/convert", test: "TestCiliumFindingsMatchVerdicts",
		},
		{
			name: "suggest is silent about denied connections", file: "policy/suggest/classify.go",
			right: "stillDenied++", wrong: "_ = stillDenied",
			pkg: "./policy/suggest", test: "TestDeniedConnectionsAreUndecidedUntilRulesAreRequested",
		},
	}
}
