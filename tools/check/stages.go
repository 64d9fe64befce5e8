package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// setupStage does once what the stages of a plan would otherwise do concurrently. Two go commands that start with an
// empty cache would each compile the same packages.
func setupStage(plan []stage) stage {
	return stage{name: "setup", description: "compiling Kith; the first time takes minutes", run: func(ctx context.Context, r runner) error {
		// The go command downloads one module per CPU at a time.
		download := command{env: []string{"GOMAXPROCS=16"}, args: []string{"go", "list", "-deps", "-test", "-f", "{{/* no output */}}", "./..."}}
		build := command{env: []string{"GOGC=off", "GOMEMLIMIT=1GiB"}, args: []string{"go", "build", "./..."}}
		return errors.Join(r.runAll(ctx, download, build), r.installPackages(ctx, plan))
	}}
}

// installPackages installs the Debian packages of a plan before a cluster test can run beside another stage. A test
// node's root is an overlay of the host's, so a package that apt upgrades meanwhile can vanish from the node.
func (r runner) installPackages(ctx context.Context, plan []stage) error {
	if requireRoot() != nil || !slices.ContainsFunc(plan, stage.isE2E) {
		return nil
	}
	packages := "-nodes"
	if slices.ContainsFunc(plan, func(s stage) bool { return s.isE2E() && s.subject() != "smoke" }) {
		packages = "-harness"
	}
	args := []string{"go", "run", "./cmd/packages", packages}
	for _, s := range plan {
		if _, err := exec.LookPath(s.needs.name); err != nil {
			args = append(args, s.needs.packages...)
		}
	}
	return r.run(ctx, command{dir: "e2e", args: args})
}

// debianProgram is a program, and the Debian packages to install if it is not in the PATH.
type debianProgram struct {
	name     string
	packages []string
}

func gcc() debianProgram { return debianProgram{"gcc", []string{"gcc", "libc6-dev"}} }

func npm() debianProgram { return debianProgram{"npm", []string{"nodejs", "npm"}} }

func chromium() debianProgram {
	return debianProgram{"chromium", []string{"chromium", "fonts-dejavu-core"}}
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

// prepareChartTests provides promtool. It only unpacks Debian's package, because installing it would start a server.
func prepareChartTests(ctx context.Context, r runner) ([]string, error) {
	if _, err := exec.LookPath("promtool"); err == nil {
		return nil, nil
	}
	cache, err := cacheDir()
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(cache, "tools", "promtool")
	env, complete := []string{"PATH=" + filepath.Join(dir, "usr/bin") + ":" + os.Getenv("PATH")}, filepath.Join(dir, ".complete")
	if _, err := os.Stat(complete); err == nil {
		return env, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	err = r.run(ctx, command{dir: "e2e", args: []string{"go", "run", "./cmd/packages", "-unpack", dir, "prometheus"}})
	if err != nil && os.Getenv("CI") == "true" {
		return nil, cannotRunError{reason: "there is no promtool, and downloading Debian's package prometheus failed: " + err.Error()}
	} else if err != nil {
		fmt.Fprintf(r.out, "%sthere is no promtool, and %v: this runs WITHOUT the tests of alerts.\n", noticeMarker, err)
		return nil, nil
	}
	return env, os.WriteFile(complete, nil, 0o644)
}

func prepareBrowserTests(ctx context.Context, r runner) ([]string, error) {
	return nil, r.ensureProgram(ctx, chromium().name, chromium().packages...)
}

func runMutationTests(ctx context.Context, r runner) error {
	if err := requireRoot(); err != nil {
		return err
	}
	return r.run(ctx, command{dir: "tools", args: []string{"go", "run", "./mutants"}})
}

func prepareKernelTests(ctx context.Context, r runner) ([]string, error) {
	if err := requireRoot(); err != nil {
		return nil, err
	}
	for _, p := range [][2]string{{"nft", "nftables"}, {"ip", "iproute2"}, {"ping", "iputils-ping"}, {"sysctl", "procps"}, {"iptables", "iptables"}} {
		if err := r.ensureProgram(ctx, p[0], p[1]); err != nil {
			return nil, err
		}
	}
	loader, err := r.findCompatibleNft(ctx)
	return []string{"KITH_WIREGUARD=userspace", "KITH_NFT=" + loader}, err
}

func prepareKernelTestsWithOldNft(ctx context.Context, r runner) ([]string, error) {
	env, err := prepareKernelTests(ctx, r)
	if err != nil {
		return nil, err
	}
	oldest, err := r.unpackNft(ctx, oldestDebianRelease)
	return append(env, "KITH_OLD_NFT="+oldest), err
}

func requireRoot() error {
	if os.Geteuid() != 0 {
		return cannotRunError{reason: "this needs root: run make with sudo"}
	}
	if exec.Command("unshare", "--net", "true").Run() != nil {
		return cannotRunError{reason: "unshare --net fails: this needs Linux, and in a container --privileged"}
	}
	return nil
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
