package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

func runLint(ctx context.Context, r runner) error {
	commands := []command{
		// These build tags make vet and staticcheck see all files, except those that are compiled as part of a
		// third-party module (see e2e/artifacts).
		{args: []string{"go", "vet", "-tags", "kernel,browser,e2e", "./..."}},
		{dir: "tools", args: []string{"go", "vet", "./..."}},
		{dir: "deploy/test", args: []string{"go", "vet", "./..."}},
		{dir: "e2e", args: []string{"go", "vet", "-tags", "e2e", "./..."}},
		{args: goToolArgs(r, "staticcheck", "-tags", "kernel,browser,e2e", "./...")},
		{dir: "e2e", args: goToolArgs(r, "staticcheck", "-tags", "e2e", "./...")},
		{dir: "tools", args: goToolArgs(r, "staticcheck", "./...")},
		{dir: "deploy/test", args: goToolArgs(r, "staticcheck", "./...")},
	}
	for i := range commands {
		commands[i].env = []string{"GOMEMLIMIT=4GiB"} // staticcheck's heap is large
	}
	return errors.Join(checkGofmt(ctx, r), checkJavaScript(ctx, r), r.runAll(ctx, commands...))
}

// goToolArgs returns the command line that runs a tool at the version pinned in tools/go.mod.
func goToolArgs(r runner, name string, args ...string) []string {
	return append([]string{"go", "tool", "-modfile=" + filepath.Join(r.root, "tools", "go.mod"), name}, args...)
}

func checkGofmt(ctx context.Context, r runner) error {
	cmd := exec.CommandContext(ctx, "gofmt", "-l", ".")
	cmd.Dir = r.root
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("gofmt: %w", err)
	}
	if len(out) > 0 {
		return fmt.Errorf("not formatted, run gofmt -w on: %s", strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}

const vulnDatabaseHost = "vuln.go.dev"

func runGovulncheck(ctx context.Context, r runner) error {
	dialer := net.Dialer{Timeout: 5 * time.Second}
	database, err := chooseVulnDatabase(ctx, dialer.DialContext)
	if err != nil {
		return err
	}
	// govulncheck does not read $GOVULNDB itself.
	return r.run(ctx, command{args: goToolArgs(r, "govulncheck", "-db", database, "./...")})
}

// chooseVulnDatabase returns the URL of the vulnerability database. With KITH_DOWNLOADS=off it makes no network
// request, and accepts only a local copy.
func chooseVulnDatabase(ctx context.Context, dial func(ctx context.Context, network, address string) (net.Conn, error)) (string, error) {
	database := os.Getenv("GOVULNDB")
	if os.Getenv("KITH_DOWNLOADS") == "off" && !strings.HasPrefix(database, "file://") {
		return "", cannotRunError{"KITH_DOWNLOADS=off, and $GOVULNDB is not the file:// URL of a local vulnerability database", true}
	}
	if database != "" {
		return database, nil
	}
	conn, err := dial(ctx, "tcp", net.JoinHostPort(vulnDatabaseHost, "443"))
	if err != nil {
		return "", cannotRunError{"the vulnerability database cannot be reached, and $GOVULNDB names no other: " + err.Error(), true}
	}
	_ = conn.Close()
	return "https://" + vulnDatabaseHost, nil
}

// goTestArgs returns a `go test` command line with vet disabled. The lint stage already runs vet, and running it here
// would analyze every dependency again.
func goTestArgs(args ...string) []string { return append([]string{"go", "test", "-vet=off"}, args...) }

// meshSimulationPattern matches the tests of overlay/engine that simulate a mesh on a virtual clock. They run
// separately, because they would take minutes under the race detector.
const meshSimulationPattern = "^(" +
	"TestTrafficResumesAfterSiteOutage|" +
	"TestHubRebootKeepsPresharedKeys|" +
	"TestRestartedHubInitiatesHandshakes|" +
	"TestPacketLossKeepsPostQuantumProtection|" +
	"TestKeyRenegotiationIsRateLimitedWhileWireGuardIsBlocked|" +
	"TestOutageDuringRotationKeepsPresharedKeyProtection|" +
	"TestDroppedHandshakeResponsesDoNotDiscardPresharedKeys|" +
	"TestFirstInstallationConvergesAcrossSites|" +
	"TestLostPresharedKeysAreRenegotiated|" +
	"TestRestartedAgentAvoidsDeviceWithStaleSession|" +
	"TestRebootedNodeRestoresSessionsOnBothDevices|" +
	"TestKeyRotationLosesNoPacketsInSimulation|" +
	"TestMeshRecoversFromRandomFaults|" +
	"TestTrafficLeaves.*Stalled.*|" +
	"TestOutageIsNotReportedAsStalledLane|" +
	"TestMeshRecoversFromRandomFaultsAndStalledLane|" +
	"TestSimulationIsDeterministic|" +
	"TestMeshRecoversFromRareFaultSequences" +
	")$"

func runUnitTests(ctx context.Context, r runner) error {
	concurrent, sequential, err := r.splitByConcurrency(ctx)
	if err != nil {
		return err
	}
	race, env := append(goTestArgs("-race", "-skip", meshSimulationPattern), concurrent...), []string{"CGO_ENABLED=1"}
	if err := r.ensureProgram(ctx, "gcc", "gcc", "libc6-dev"); err != nil {
		if os.Getenv("CI") == "true" {
			return err
		}
		fmt.Fprintf(r.out, "%v: this runs WITHOUT the race detector.\n", err)
		race, env = goTestArgs(concurrent...), nil
	}
	return r.runAll(ctx,
		command{args: goTestArgs(sequential...)},
		command{args: goTestArgs("-run", meshSimulationPattern, "./overlay/engine")},
		command{args: race, env: env},
		command{dir: "tools", args: goTestArgs("./...")},
		command{dir: "e2e", args: goTestArgs("./...")},
	)
}

// splitByConcurrency classifies packages as concurrent if they import context or sync. Only those are tested with the
// race detector, which would needlessly slow down the other packages' property tests.
func (r runner) splitByConcurrency(ctx context.Context) (concurrent, sequential []string, err error) {
	list := exec.CommandContext(ctx, "go", "list", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...")
	list.Dir, list.Stderr = r.root, r.out
	out, err := list.Output()
	for line := range strings.Lines(string(out)) {
		if name, imports, _ := strings.Cut(line, " "); strings.Contains(imports, "context") || strings.Contains(imports, "sync") {
			concurrent = append(concurrent, name)
		} else {
			sequential = append(sequential, name)
		}
	}
	return concurrent, sequential, err
}

// ensureProgram installs the Debian packages unless program is already in the PATH.
func (r runner) ensureProgram(ctx context.Context, program string, packages ...string) error {
	if _, err := exec.LookPath(program); err == nil {
		return nil
	}
	install := command{dir: "e2e", args: append([]string{"go", "run", "./cmd/packages"}, packages...)}
	if err := r.run(ctx, install); err != nil {
		return cannotRunError{reason: fmt.Sprintf("there is no %s, and apt-get install %s failed", program, strings.Join(packages, " "))}
	}
	return nil
}

func runChartTests(ctx context.Context, r runner) error {
	tests := command{dir: "deploy/test", args: goTestArgs("./...")}
	if _, err := exec.LookPath("promtool"); err != nil {
		// Only unpack the package, because installing it would start a server.
		dir, err := os.MkdirTemp("", "kith-prometheus-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		err = r.run(ctx, command{dir: "e2e", args: []string{"go", "run", "./cmd/packages", "-unpack", dir, "prometheus"}})
		if err != nil && os.Getenv("CI") == "true" {
			return cannotRunError{reason: "there is no promtool, and Debian's package prometheus did not come: " + err.Error()}
		} else if err != nil {
			fmt.Fprintf(r.out, "there is no promtool, and %v: this runs WITHOUT the tests of alerts.\n", err)
		}
		tests.env = []string{"PATH=" + filepath.Join(dir, "usr/bin") + ":" + os.Getenv("PATH")}
	}
	return r.run(ctx, tests)
}

func runBrowserTests(ctx context.Context, r runner) error {
	if err := r.ensureProgram(ctx, "chromium", "chromium", "fonts-dejavu-core"); err != nil {
		return err
	}
	return r.run(ctx, command{args: goTestArgs("-tags", "browser", "-count=1", "./cmd/kith/ui")})
}

func runMutationTests(ctx context.Context, r runner) error {
	if err := requireRoot(); err != nil {
		return err
	}
	return r.run(ctx, command{dir: "tools", args: []string{"go", "run", "./mutants"}})
}

func runKernelTests(ctx context.Context, r runner) error {
	if err := requireRoot(); err != nil {
		return err
	}
	packages, err := kernelPackages(r.root)
	if err != nil {
		return err
	}
	for _, p := range [][2]string{{"nft", "nftables"}, {"ip", "iproute2"}, {"ping", "iputils-ping"}, {"sysctl", "procps"}, {"iptables", "iptables"}} {
		if err := r.ensureProgram(ctx, p[0], p[1]); err != nil {
			return err
		}
	}
	loader, err := r.findCompatibleNft(ctx)
	if err != nil {
		return err
	}
	oldest, err := r.unpackNft(ctx, oldestDebianRelease)
	if err != nil {
		return err
	}
	tests, err := kernelTestPattern(r.root, packages)
	if err != nil {
		return err
	}
	// -p 1 keeps packages from competing for CPU time and the shared conntrack table. -v shows the checks that are
	// skipped on this kernel, which the guest stage runs in QEMU instead.
	args := append(goTestArgs("-tags", "kernel", "-count=1", "-v", "-p", "1", "-timeout", "30m", "-run", tests), packages...)
	return r.run(ctx, command{args: args, env: []string{"KITH_WIREGUARD=userspace", "KITH_NFT=" + loader, "KITH_OLD_NFT=" + oldest}})
}

// kernelPackages returns the packages of the root module that have *_kernel_test.go files.
func kernelPackages(root string) ([]string, error) {
	var all []string
	for _, pattern := range []string{"*/*_kernel_test.go", "*/*/*_kernel_test.go", "*/*/*/*_kernel_test.go", "*/*/*/*/*_kernel_test.go"} {
		files, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			dir, err := filepath.Rel(root, filepath.Dir(f))
			if err != nil {
				return nil, err
			}
			if !strings.HasPrefix(dir, "e2e") {
				all = append(all, "./"+filepath.ToSlash(dir))
			}
		}
	}
	slices.Sort(all)
	if all = slices.Compact(all); len(all) == 0 {
		return nil, errors.New("no kernel tests found")
	}
	return all, nil
}

// kernelTestPattern returns a -run pattern for the packages' kernel tests. The unit stage runs their other tests.
func kernelTestPattern(root string, packages []string) (string, error) {
	declaration := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w*)\(`)
	var names []string
	for _, dir := range packages {
		files, err := filepath.Glob(filepath.Join(root, dir, "*_kernel_test.go"))
		if err != nil {
			return "", err
		}
		for _, file := range files {
			source, err := os.ReadFile(file)
			if err != nil {
				return "", err
			}
			for _, m := range declaration.FindAllSubmatch(source, -1) {
				names = append(names, string(m[1]))
			}
		}
	}
	return "^(" + strings.Join(names, "|") + ")$", nil
}

func requireRoot() error {
	if os.Geteuid() != 0 {
		return cannotRunError{reason: "this needs root"}
	}
	return nil
}

// e2eStage returns a stage function that runs go test with args in the e2e module. env is a space-separated list of
// KEY=VALUE pairs. The timeout is long because Kubernetes may have to be compiled first.
func e2eStage(env string, args ...string) func(context.Context, runner) error {
	return func(ctx context.Context, r runner) error {
		if err := requireRoot(); err != nil {
			return err
		}
		return r.run(ctx, command{dir: "e2e", env: strings.Fields(env), args: append(goTestArgs("-tags", "e2e", "-count=1", "-v", "-timeout", "80m"), args...)})
	}
}

func runCompatCheck(ctx context.Context, r runner) error {
	return r.run(ctx, command{dir: "tools", args: []string{"go", "run", "./internal/compat"}})
}

// buildForMacOS checks that make build works for macOS, where it builds only the CLI.
func buildForMacOS(ctx context.Context, r runner) error {
	dir, err := os.MkdirTemp("", "kith-build-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	return r.run(ctx, command{env: []string{"GOOS=darwin", "GOARCH=arm64"}, args: []string{"make", "build", "BIN=" + dir}})
}
