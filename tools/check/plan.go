package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
)

// stage is a group of tests that can run on its own.
type stage struct {
	name, description string
	run               func(context.Context, runner) error
}

// stageQueue is a list of stages that run in order.
type stageQueue []stage

// stageRound is a set of queues that run concurrently. Two queues fit on two cores, because cluster tests spend most of
// their time waiting.
type stageRound []stageQueue

// guestTestPattern matches the kernel tests that run in a QEMU guest: those that need kernel WireGuard, IPVS or IFB
// devices, which the host may lack, and those whose behavior differs between kernel versions (the conntrack fast path,
// policy routing and nftables commits).
const guestTestPattern = "^(" +
	"TestMeshCarriesIPv4AndIPv6|" +
	"TestRestartedAgentFindsNothingToChange|" +
	"TestListingPeersSucceedsBeforeKernelDevicesExist|" +
	"TestManyPeerChangesNeedOnlyOneApply|" +
	"TestHubRelaysTrafficOnBothDevices|" +
	"TestForgedICMPDoesNotLowerConfirmedPathMTU|" +
	"TestDontFragmentIsSetOnlyOnMTUProbes|" +
	"TestEgressGatewayUsesOnlyItsAddresses|" +
	"TestNodeFirewallMatchesReferenceEvaluator|" +
	"TestNodeFirewallLogsServedPortsDespiteAScan|" +
	"TestNodeFirewallReopensOnlyManagementPortsWithoutLease|" +
	"TestIPVS.*|" +
	"TestFastPath.*|" +
	"TestDeniedConnectionStaysDeniedWhenGenerationWrapsAround|" +
	"TestTCPResetIsDeliveredAfterLongTransfer|" +
	"TestBandwidthLimitKeepsConntrackEstablishedTimeout|" +
	"TestRebootedNodeReachesPeerBeforeItsAgentStarts|" +
	"TestForeignRoutingRuleDoesNotLeakNodeTraffic|" +
	"TestRulesetUpdatesUnderFloodLeakNoPacket" +
	")$"

// standardPlan returns the stages of make test. They must finish within 35 minutes on two cores with warm caches.
func standardPlan() []stageRound {
	return []stageRound{{
		stageQueue{
			{"lint", "gofmt, vet and staticcheck", runLint},
			{"vuln", "known vulnerabilities in dependencies", runGovulncheck},
			{"compat", "the public interface of the latest release is intact", runCompatCheck},
			{"unit", "unit tests, with the race detector for concurrent packages", runUnitTests},
			{"install", "the chart, the manifests and the alerts", runChartTests},
			{"page", "kith ui in Chromium", runBrowserTests},
			{"kernel", "nftables, wireguard-go and pod interfaces in network namespaces", runKernelTests},
			{"guest", "the main kernel tests on Debian's kernel, in QEMU", e2eStage("KITH_GUEST_RUN="+cmp.Or(os.Getenv("KITH_GUEST_RUN"), guestTestPattern), "./guest/...")},
			{"runtime", "the CNI plugin under an older containerd, and namespace handling in the harness", e2eStage("", "./olderruntime", "./internal/nsenter")},
			{"kind", "the README's quick start on a dual-stack kind cluster", e2eStage("", "./kind/...")},
			{"upgrade", "an upgrade from the latest release with a phase of mixed versions, the uninstall, and the oldest API server", e2eStage("", "./internal/upgrade")},
			{"sites", "node encryption and relays behind NAT routers", e2eStage("", "-run", "^TestHubsRelayBetweenNATSites$", "./internal/sites")},
			{"adopt", "kith install and uninstall, and the GitHub workflows", e2eStage("", "-run", "^(TestUninstallCleanupRestoresNodes|TestWorkflowsPassActionlint)$", "./internal/adopt")},
		},
		stageQueue{
			{"cluster", "every feature and invariant on a three-node cluster", e2eStage("", "-skip", "Upstream$|TestDeniedTrafficHasNoOpenWindowDuringClusterChanges/Upgrade", ".")},
			{"netpol", "Kubernetes' NetworkPolicy suite", e2eStage("KITH_E2E_NAME=netpol", "-run", "^TestNetworkPolicyConformsToUpstream$", ".")},
			{"faults", "seeded random faults on a flat cluster", e2eStage("KITH_FAULT_TOPOLOGY=flat", "./internal/faults")},
			{"node", "a cluster with a node on Debian's kernel", e2eStage("", "./internal/distribution")},
		},
	}}
}

// soakTestPattern matches the cluster tests that run longer when KITH_SOAK is set, or that are skipped without it.
const soakTestPattern = "^(" +
	"TestDeniedTrafficHasNoOpenWindowDuringClusterChanges|" +
	"TestPolicyStaysEnforcedDuringOutages|" +
	"TestAgentKillKeepsConnectionsAndPolicy|" +
	"TestConnectionsSurviveKillingWireGuard|" +
	"TestKeyRotationLosesNoPackets|" +
	"TestSuggestedPoliciesAllowOnlyObservedTraffic|" +
	"TestAuditModePredictsEnforcement|" +
	"TestDryRunPredictsRealDenials|" +
	"TestWhyAgrees.*|" +
	"TestNoDeniedPacketLeaksDuringCommits|" +
	"TestDirectDigestsSettingStopsNodeAnnotationWrites|" +
	"TestStatusReportsBlockedPorts|" +
	"TestConnectivityCommandRaisesNoVerdictMismatch" +
	")$"

// extendedPlan returns the stages that make test-full runs after standardPlan.
func extendedPlan() []stageRound {
	return []stageRound{{
		stageQueue{
			{"mutants", "the tests catch each known fault when it is injected", runMutationTests},
			{"ipv6", "an IPv6-only cluster", e2eStage("KITH_E2E_NAME=ipv6 KITH_E2E_STACK=ipv6 KITH_E2E_NODES=2", "-run", "^TestBasicPodNetworkingWorks$", ".")},
			{"node-6.12", "a dual-stack cluster with a node on Linux 6.12", e2eStage("KITH_GUEST_KERNEL=6.12 KITH_E2E_STACK=dual", "./internal/distribution")},
			{"reregister", "a Node that registers again with another pod CIDR",
				e2eStage("KITH_E2E_NAME=again KITH_E2E_NODES=2 KITH_E2E_REREGISTER=1", "-run", "^TestNodeStartsPodsAfterReregisteringWithNewPodCIDR$", ".")},
			{"node-encryption", "encrypted node traffic on a dual-stack cluster", e2eStage("", "-run", "^TestNodeTrafficIsEncryptedOnlyWithEncryptNodes$", "./internal/sites")},
			{"egress", "egress gateways: pod starts, failover and a floating IP, and pods behind NAT", e2eStage("", "./internal/egress")},
			{"firewall", "the node firewall: scans with both kube-proxy modes, lock-outs, new nodes and NAT", e2eStage("", "./internal/firewall")},
			{"inputs", "kith status under churn, with stale agents, without a CRD and without the API server's ClusterIP", e2eStage("", "./internal/inputs")},
			{"safeguards", "tenants' audit annotations, widened objects, a refused rollback and a deleted namespace",
				e2eStage("KITH_E2E_NAME=guards", "-run", "^TestMistakesDoNotRemoveProtection$", "./internal/adopt")},
			{"site-faults", "failures of hubs and NAT routers", e2eStage("", "-run", "^TestConnectionsSurviveNATAndHubFaults$", "./internal/sites")},
			{"site-status", "kith status with wrong CNI directories, and for sites without a tunnel", e2eStage("", "-run", "^TestStatusNamesCausesWithoutExec$", "./internal/sites")},
			{"line-outages", "line outages of 25 to 300 seconds at one site", e2eStage("", "-run", "^TestSiteRecoversFromUplinkOutages$", "./internal/sites")},
			{"mesh-simulation", "10,000 seeds of the mesh simulation", runMeshSimulation},
			{"adopt-full", "kith preflight with obstacles, and upgrades with kith install", e2eStage("", "-run", "^(TestPreflightFindsEachInjectedProblem|TestInstallUpgradesManifestButRefusesHelmRelease)$", "./internal/adopt")},
			{"rollout", "kith install and kith config with changes that break a cluster, a dead node and a kubectl rollback",
				e2eStage("KITH_E2E_NAME=rollout", "-run", "^(TestInstallReportsOnlyVerifiedSuccess|TestInstallAfterKubectlRollbackKeepsNodesReady|TestUninstallNamesBrokenAgentAndReinstallKeepsConfig)$", "./internal/adopt")},
			{"k3s", "preflight, install, cleanup and reinstall on nodes that imitate k3s", e2eStage("", "-run", "^TestKithInstallsOnK3sProfile$", "./internal/adopt")},
			{"preflight", "kith preflight without access to kubelets, behind NAT, with a dead node and with changed ports", e2eStage("", "-run", "^(TestPreflightNeedsNoAccessToKubelets|TestInstallPassesPreflightBehindNAT)$", "./internal/adopt")},
			{"uninstall", "directory changes, and uninstalling with node encryption, sites and a dead node", e2eStage("KITH_E2E_NAME=removal", "-run", "^TestUninstallAndDirectoryChanges$", "./internal/adopt")},
			{"tenants", "policies, history and previews with access to one namespace", e2eStage("", "./internal/tenants")},
			{"macos", "make build for macOS", buildForMacOS},
			{"guest-all", "all kernel tests on Debian's kernel", e2eStage("", "./guest/...")},
			{"guest-6.12", "all kernel tests on Linux 6.12", e2eStage("KITH_GUEST_KERNEL=6.12", "./guest/...")},
		},
		stageQueue{
			{"guest-lab", "the demo and cluster tests inside a Debian guest with systemd, cgroup v2 and kernel WireGuard",
				e2eStage("", "-timeout", "3h", "./internal/guestlab")},
			{"boot", "boot protection on a node that boots systemd in a guest", e2eStage("", "-timeout", "2h", "./internal/boot")},
			{"conformance", "the ClusterNetworkPolicy conformance suite", e2eStage("KITH_E2E_NAME=cnp", "-run", "^TestClusterNetworkPolicyConformsToUpstream$", ".")},
			{"upgrades", "upgrades from every release by manifest, Helm 3 and Helm 4", e2eStage("KITH_UPGRADES=all", "./internal/upgrade")},
			{"soak", "cluster tests at full length", e2eStage("KITH_E2E_NAME=soak KITH_SOAK=1 KITH_TEST_RUNS=20", "-run", soakTestPattern, ".")},
			{"sig-network", "Kubernetes' networking specs", e2eStage("", "-run", "^TestNetworkSpecsPassWithoutNodeEncryption$", "./internal/signetwork")},
			{"sig-network-encrypted", "Kubernetes' networking specs with node encryption",
				e2eStage("", "-run", "^TestNetworkSpecsPassWithNodeEncryption$", "./internal/signetwork")},
		},
	}, {
		// These stages run with no concurrent queue: faults-full and migrate measure outages, which other load would
		// distort, and release rebuilds the shared binaries with another version.
		stageQueue{
			{"faults-full", "ten seeds of 30 random faults on each topology", e2eStage("KITH_SOAK=1", "./internal/faults")},
			{"migrate", "live migration from flannel: under load, with volumes, and with a dead node", e2eStage("", "-run", "^(TestMigrationFromFlannelKeepsServiceUp|TestMigrationHandlesVolumesCordonsAndDeadNodes)$", "./internal/adopt")},
			{"release", "the release artifacts, a registry and go install", e2eStage("", "-run", "^TestPublishedReleaseCanBeInstalled$", "./internal/adopt")},
		},
	}}
}

func runMeshSimulation(ctx context.Context, r runner) error {
	args := goTestArgs("-count=1", "-timeout", "80m", "-run", "^TestMeshRecoversFromRandomFaults$", "./overlay/engine")
	stalls := goTestArgs("-count=1", "-timeout", "80m", "-run", "^Test.*Stalled.*$", "./overlay/engine")
	return r.runAll(ctx,
		command{args: args, env: []string{"KITH_MESH_SEEDS=10000", "GOGC=800"}},
		command{args: stalls, env: []string{"KITH_MESH_SEEDS=30", "GOGC=800"}},
	)
}

// selectStages returns the plan for the command-line arguments.
func selectStages(args []string) ([]stageRound, error) {
	if len(args) == 0 {
		return standardPlan(), nil
	}
	if args[0] == "-full" {
		args = args[1:]
	}
	all := append(standardPlan(), extendedPlan()...)
	for _, name := range args {
		if !slices.Contains(stageNames(all), name) {
			return nil, fmt.Errorf("there is no stage %q: %s", name, strings.Join(stageNames(all), ", "))
		}
	}
	for _, queues := range all {
		for i := range queues {
			queues[i] = slices.DeleteFunc(queues[i], func(s stage) bool { return len(args) > 0 && !slices.Contains(args, s.name) })
		}
	}
	return all, nil
}

func stageNames(rounds []stageRound) []string {
	var all []string
	for _, s := range slices.Concat(slices.Concat(rounds...)...) {
		all = append(all, s.name)
	}
	return all
}
