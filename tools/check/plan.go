package main

import (
	"context"
	"regexp"
	"slices"
	"strings"
)

// precheckPlan lists the stages of make precheck, the cheap checks that CI runs before make test.
const precheckPlan = "lint:vet lint:linters lint:generated lint:mutants"

// These patterns match the unit tests that are parts of the lint stage. The other stages leave those tests out.
var (
	generatedFileTests = regexp.MustCompile(`IsTheChart|^TestReferencePage|^TestManualMatchesCatalog$`)
	mutantListTests    = regexp.MustCompile(`^TestEveryMutantApplies`)
)

// quickPlan lists the stages of make test, which a newcomer runs. They must need no more than the demo's programs, and
// must depend neither on the date nor on a release that has ended. CONTRIBUTING.md has the time budgets of the plans.
//
// One worker starts at each end of a plan. The stages that mostly compute are therefore at the start, and the cluster
// tests, which mostly wait, are at the end. Short stages are in the middle, so that both workers finish together.
const quickPlan = "unit:quick kernel:quick smoke"

// extendedPlan lists the stages of make test-extended, which CI runs after make test. The stages that mostly compute
// are in the middle, so that they start after kernel:extended has ended.
const extendedPlan = `kernel:extended kind:packaged upgrade:packaged guest unit:extended unit:cli mesh-simulation compat
	chart manual ui faults:packaged cluster:ci:packaged features:packaged`

// fullPlan lists the stages of make test-full. A stage at full length includes the tests of its short form.
const fullPlan = `lint vuln compat workflows unit chart manual ui kernel mutants mesh-simulation:full fuzz macos
	guest:full guest:full:6.12 guest-kernel:5.10 guest-kernel:arm64 arm64 guest-lab boot node node:6.12:dual
	smoke first-run neighbors multus versions ipvs kind:full runtime ipv6 reregister pod-range inputs safeguards k3s
	installer:full preflight rollout uninstall upgrade:full cleartext cleartext:6.12 node-encryption site-status sites:full egress firewall tenants ui-cluster
	policy-lint addons databases why-services dual-stack sig-network conformance netpol:full features:full cluster:full ` + aloneStages

// aloneStages lists the stages that run with no other stage. ends, faults:full and migrate measure delays, which other
// load would distort, and release rebuilds the shared binaries with another version.
const aloneStages = "ends faults:full migrate release"

// stage is a group of tests that can run on its own. It has either a run function or tests. A subject that several
// of CI's plans share has a stage for each part.
type stage struct {
	name        string // the subject, followed by any part and options: "unit:quick", "guest:full"
	description string
	run         func(context.Context, runner) error
	tests       []goTest
	// prepare installs what the tests need, and returns variables for them. It is optional.
	prepare     func(context.Context, runner) (env []string, err error)
	env         []string // the variables that the options set
	alone       bool
	mostlyWaits bool          // the stage uses little processor time, so it runs beside two others
	needs       debianProgram // a program that the harness's packages lack, if any
}

func (s stage) subject() string {
	subject, _, _ := strings.Cut(s.name, ":")
	return subject
}

// isE2E reports whether the stage may start clusters or guests.
func (s stage) isE2E() bool { return len(s.tests) > 0 && s.tests[0].tag == "e2e" }

// selectableTests returns the groups of tests from which the user can select by name.
func (s stage) selectableTests() []goTest {
	if s.subject() == "fuzz" {
		return []goTest{{packages: []string{"./..."}}}
	}
	return s.tests
}

func allStages() []stage { return slices.Concat(hostStages(), e2eStages()) }

// hostStages returns the stages that need neither a cluster nor a guest.
func hostStages() []stage {
	// The mesh simulation has its own stage, because it would take many minutes under the race detector.
	const simulationFiles = "simulation*_test.go"
	const repocheck, cli, admission = "./internal/repocheck", "./cli/...", "./admission"
	all := []string{"./..."}
	// Go's test cache ignores files outside a test's module. The nested modules read the manifests and the source code,
	// so a cached result could be outdated. The cache also misses the files that repocheck reads, because its TestMain
	// changes the directory before Go starts to record them.
	uncached := []string{"-count=1"}
	// These tests mostly wait, so two packages run at a time. More would compete for CPU time and the shared conntrack
	// table. -v shows the checks that are skipped on this kernel, which the guest stage runs instead.
	kernelTests := goTest{tag: "kernel", packages: all, onlyFiles: "*_kernel_test.go", flags: []string{"-count=1", "-v", "-p=2", "-timeout=30m"}}
	quickKernelTests, otherKernelTests := kernelTests, kernelTests
	quickKernelTests.onlyDirective, otherKernelTests.exceptDirective = "quick", "quick"
	return []stage{
		{name: "lint:vet", description: "vet", run: runVet},
		{name: "lint:linters", description: "gofmt, staticcheck, ESLint, tsc, and vet for the test modules", needs: npm(), run: runLinters},
		{name: "lint:generated", description: "the files of make generate are current", tests: []goTest{
			{packages: all, onlyNames: generatedFileTests},
			{module: "deploy/test", packages: all, onlyNames: generatedFileTests, flags: uncached},
		}},
		{name: "lint:mutants", description: "every mutant applies to the source code", tests: []goTest{
			{module: "tools", packages: all, onlyNames: mutantListTests, flags: uncached},
		}},
		{name: "vuln", description: "known vulnerabilities in dependencies", run: runGovulncheck},
		{name: "compat", description: "the release's public interface and offline results are intact", run: runCompatCheck},
		{name: "unit:quick", description: "unit tests of everything that runs on a node, and of the policy analyses", tests: []goTest{
			{packages: all, exceptPackages: []string{repocheck, cli}, exceptFiles: simulationFiles, exceptNames: generatedFileTests, exceptDirective: "slow"},
			{packages: []string{repocheck}, flags: uncached},
		}},
		{name: "unit:cli", description: "unit tests of the CLI", tests: []goTest{
			{packages: []string{cli}, exceptNames: generatedFileTests, exceptDirective: "slow"},
		}},
		{name: "unit:extended", description: "the race detector for concurrent packages, and unit tests of the tools and the admission policies", needs: gcc(), tests: []goTest{
			{packages: all, exceptFiles: simulationFiles, exceptNames: generatedFileTests, exceptDirective: "norace", race: true},
			{module: "tools", packages: all, exceptNames: mutantListTests, flags: uncached},
			{module: "e2e", packages: []string{admission}, flags: uncached},
		}},
		{name: "unit:slow", description: "slow property tests of the policy commands, and unit tests of the cluster harness", tests: []goTest{
			{packages: all, onlyDirective: "slow"},
			{module: "e2e", packages: all, exceptPackages: []string{admission}, flags: uncached},
		}},
		{name: "mesh-simulation", description: "a mesh with random faults on a virtual clock", tests: []goTest{
			{packages: all, onlyFiles: simulationFiles, flags: []string{"-timeout=3h"}},
		}},
		{name: "chart", description: "the chart, the manifests and the alerts", prepare: prepareChartTests, tests: []goTest{
			{module: "deploy/test", packages: all, exceptNames: generatedFileTests, flags: uncached},
		}},
		manualStage(),
		{name: "ui", description: "kith ui in Chromium", needs: chromium(), prepare: prepareBrowserTests, tests: []goTest{
			{tag: "browser", packages: []string{"./cli/ui"}, flags: []string{"-count=1"}},
		}},
		{name: "kernel:quick", description: "a selection of tests of nftables, wireguard-go and pod interfaces in network namespaces",
			prepare: prepareKernelTests, tests: []goTest{quickKernelTests}},
		{name: "kernel:extended", description: "the other tests of nftables, wireguard-go and pod interfaces in network namespaces",
			mostlyWaits: true, prepare: prepareKernelTestsWithOldNft, tests: []goTest{otherKernelTests}},
		{name: "fuzz", description: "every fuzz target, for 65 minutes in total", run: runFuzzing},
		{name: "mutants", description: "the tests catch each known fault when it is injected", run: runMutationTests},
		{name: "macos", description: "make build for macOS", run: buildForMacOS},
	}
}

func e2eStages() []stage {
	clusterInCI := e2eStage("cluster:ci", "pod networking, policies, keys and attacks on a three-node cluster", ".")
	clusterInCI.tests[0].onlyDirective = "ci"
	otherCluster := e2eStage("cluster:other", "the CLI, outages, repairs and other settings on a three-node cluster", ".")
	otherCluster.tests[0].exceptDirective = "ci"
	return []stage{
		e2eStage("smoke", "installation, encryption and NetworkPolicy on a cluster of the demo's programs", "./internal/smoke"),
		clusterInCI,
		otherCluster,
		e2eStage("features", "a migration from flannel, then a short test of each optional feature", "./internal/features"),
		e2eStage("netpol", "Kubernetes' NetworkPolicy suite", "./internal/netpol"),
		e2eStage("conformance", "the ClusterNetworkPolicy conformance suite", "./internal/conformance"),
		e2eStage("sig-network", "Kubernetes' networking specs, with and without node encryption", "./internal/signetwork"),
		e2eStage("faults", "seeded random faults", "./internal/faults"),
		e2eStage("ends", "what applications see when a pod ends, a node reboots or is deleted, or a policy denies connections, with Kith and on a plain routed network", "./internal/ends"),
		e2eStage("ipv6", "an IPv6-only cluster", "./internal/ipv6"),
		e2eStage("why-services", "kith why against real connections, for each kind of client and Service, with both kube-proxy modes", "./internal/whyservices"),
		e2eStage("dual-stack", "a conversion to dual stack", "./internal/dualstack"),
		e2eStage("reregister", "a Node that registers again with another pod CIDR", "./internal/reregister"),
		e2eStage("pod-range", "a node that joins beside a stopped agent, and real hosts in the pod range", "./internal/podrange"),
		e2eStage("inputs", "kith status under churn, with stale agents, without a CRD and without the API server's ClusterIP; a slow API server", "./internal/inputs"),
		e2eStage("safeguards", "tenants' audit annotations, widened objects and a deleted namespace", "./internal/safeguards"),

		e2eStage("cleartext", "no pod payload on the node network with default settings, through reboots, joins and blocked tunnels", "./internal/cleartext"),
		e2eStage("node-encryption", "encrypted node traffic on a dual-stack cluster", "./internal/nodeencryption"),
		e2eStage("sites", "relays behind NAT routers; at full length, failures of hubs, routers and lines", "./internal/sites"),
		e2eStage("site-status", "kith status with wrong CNI directories, and for sites without a tunnel", "./internal/sitestatus"),
		e2eStage("egress", "egress gateways: pod starts, failover, a floating IP, overlaps, and pods behind NAT", "./internal/egress"),
		e2eStage("firewall", "the node firewall: scans with both kube-proxy modes, lock-outs, the guide, secondary addresses, NAT and an upgrade", "./internal/firewall"),
		e2eStage("tenants", "policies, history and previews with access to one namespace", "./internal/tenants"),
		withChromium(e2eStage("ui-cluster", "kith ui in Chromium, through outages of the API server and of a node, and against kith flows top", "./internal/webui")),
		e2eStage("policy-lint", "the denials that kith policy lint predicts and its fixes, also read without Kith and by a tenant", "./internal/policylint"),
		e2eStage("addons", "suggested policies for real MetalLB, Traefik, Prometheus and metrics-server, while pods and IPs move and a namespace is created", "./internal/addons"),
		e2eStage("databases", "suggested policies for real Patroni, Redis Sentinel and etcd, through failovers that were never recorded", "./internal/databases"),

		e2eStage("first-run", "make test in a clean clone on Debian 13, with the newest Go, sudo, a proxy and a VPN", "./internal/firstrun"),
		e2eStage("kind", "the quick start on a dual-stack kind cluster", "./kind/..."),
		e2eStage("installer", "kith install and kith uninstall", "./internal/installer"),
		e2eStage("preflight", "kith preflight with obstacles, without access to kubelets, and behind NAT", "./internal/preflight"),
		e2eStage("rollout", "kith install and kith config with changes that break a cluster", "./internal/rollout"),
		e2eStage("upgrade", "an upgrade from the release; at full length, with every installer, a rollback and the admission policies", "./internal/upgrade"),
		e2eStage("uninstall", "directory changes, and each way to uninstall", "./internal/uninstall"),
		e2eStage("migrate", "live migration from flannel: under load, with volumes, and with a dead node", "./internal/migrate"),
		e2eStage("k3s", "preflight, install, cleanup and reinstall on nodes that imitate k3s", "./internal/k3s"),
		e2eStage("release", "the release artifacts, a registry, go install, and the guides for installing and upgrading without a registry", "./internal/release"),
		e2eStage("workflows", "actionlint on the GitHub workflows, and the manual's recipes for pull requests", "./internal/workflows"),

		e2eStage("neighbors", "real firewalld, ufw, systemd-networkd, NetworkManager and dockerd", "./internal/neighbors"),
		e2eStage("versions", "Kubernetes 1.30, 1.32, 1.34 and 1.37, and kine as the datastore", "./internal/versions"),
		e2eStage("ipvs", "kube-proxy in IPVS mode, on Linux 5.10 in QEMU", "./internal/ipvs"),
		e2eStage("multus", "pods with a macvlan interface on the nodes' network, CRI-O's calls, and a missing chained plugin", "./internal/multus"),

		e2eStage("runtime", "the CNI plugin under an older containerd, and the harness's machine check, namespaces, seal and packages",
			"./olderruntime", "./debian", "./cluster", "./internal/nsenter"),
		e2eStage("guest", "kernel tests on Debian's kernel, in QEMU", "./guest"),
		e2eStage("guest-kernel", "the kernel tests of every package in a Debian guest; on arm64, a subset", "./internal/guestkernel"),
		e2eStage("arm64", "the image's arm64 programs in a guest, as the peer of an amd64 node", "./internal/arm64"),
		e2eStage("node", "a cluster with a node on Debian's kernel", "./internal/distribution"),
		e2eStage("boot", "boot protection on a node that boots systemd in a guest", "./internal/boot"),
		e2eStage("guest-lab", "the demo and cluster tests inside a Debian guest with systemd, cgroup v2 and kernel WireGuard", "./internal/guestlab"),
	}
}

// withChromium returns s for tests that also need a browser.
func withChromium(s stage) stage {
	s.needs = chromium()
	s.prepare = func(ctx context.Context, r runner) ([]string, error) {
		if err := requireRoot(); err != nil {
			return nil, err
		}
		return prepareBrowserTests(ctx, r)
	}
	return s
}

// e2eStage returns a stage that runs packages of the e2e module as root. The timeout is long because Kubernetes may have
// to be compiled first.
func e2eStage(name, description string, packages ...string) stage {
	return stage{
		name: name, description: description,
		prepare: func(context.Context, runner) ([]string, error) { return nil, requireRoot() },
		tests:   []goTest{{module: "e2e", tag: "e2e", packages: packages, flags: []string{"-count=1", "-v", "-timeout=3h"}}},
	}
}
