// Command release builds the artifacts of a release into build/release, and pushes its image and chart to a registry.
//
// GoReleaser builds the CLI archives, their SBOMs, the krew manifest and the checksums; see .goreleaser.yaml. This
// program builds the image first, because the CLI, the manifest and the chart contain its digest.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// release holds the settings for building or publishing one release.
type release struct {
	*artifacts.Builder
	// root is the repository checkout, and dir is the output directory for the artifacts.
	root, dir         string
	version, registry string
}

func run(ctx context.Context, args []string) error {
	r, command, err := parseArgs(args)
	if err != nil {
		return err
	}
	if r.Builder, err = artifacts.New(os.Stderr); err != nil {
		return err
	}
	r.root = filepath.Dir(r.Module)
	r.dir = filepath.Join(r.root, "build", "release")
	if command == "build" {
		return r.build(ctx)
	}
	return r.publish(ctx)
}

var (
	validVersion  = regexp.MustCompile(`^v(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-(alpha|beta|rc)\.(0|[1-9]\d*))?$`)
	validRegistry = regexp.MustCompile(`^(localhost|[a-z0-9-]+(\.[a-z0-9-]+)+|[a-z0-9.-]+:\d+)(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$`)
)

func parseArgs(args []string) (r release, command string, err error) {
	if len(args) == 0 || args[0] != "build" && args[0] != "publish" {
		return r, "", errors.New("usage: release build -version VERSION [-registry REGISTRY], or release publish -registry REGISTRY")
	}
	command = args[0]
	flags := flag.NewFlagSet(command, flag.ContinueOnError)
	flags.StringVar(&r.version, "version", "", "version of the release")
	flags.StringVar(&r.registry, "registry", "", "host and path under which the image is named kith, and the chart charts/kith")
	if err := flags.Parse(args[1:]); err != nil {
		return r, "", err
	}
	if command == "build" && r.registry == "" {
		r.registry = strings.TrimSuffix(artifacts.KithRepository, "/kith")
	}
	switch {
	case command == "build" && !validVersion.MatchString(r.version):
		err = fmt.Errorf("VERSION=%s: set it to a version such as v1.2.3 or v1.2.3-rc.1", r.version)
	case !validRegistry.MatchString(r.registry):
		err = fmt.Errorf("REGISTRY=%s: set it to a host and an optional path, such as registry.example.com/team", r.registry)
	}
	return r, command, err
}

// runTool runs a release tool such as helm or syft in the repository root.
func (r release) runTool(ctx context.Context, env []string, name string, args ...string) error {
	program, err := r.Tool(ctx, name)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = r.root
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	cmd.Env = append(append(os.Environ(), "SYFT_CHECK_FOR_APP_UPDATE=false"), env...)
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s %s: %w", name, args[0], err)
	}
	return nil
}
