package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/cli/internal/interrupt"
)

// setupFlags are shared by the commands that install, check and remove Kith.
type setupFlags struct {
	cluster          *clusterFlags
	image            string
	pullSecrets      []string
	configFile       string
	timeout          time.Duration
	skipConfirmation bool
	dryRun           bool
}

func (f *setupFlags) addSettingsFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.image, "image", "", "Kith's `image` (default: the installed one, or that of this CLI's release)")
	flags.StringSliceVar(&f.pullSecrets, "image-pull-secret", nil, "`Secrets` in kith-system with credentials for the image's registry")
	flags.StringVar(&f.configFile, "config", "", "The agent's whole configuration, as a `file` (default: the installed configuration)")
	completeFlag(cmd, "image", cobra.NoFileCompletions)
	completeFlag(cmd, "image-pull-secret", cobra.NoFileCompletions)
}

func (f *setupFlags) addTimeoutFlag(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&f.timeout, "timeout", 5*time.Minute, "How long to wait for each step that starts or stops pods")
	completeFlag(cmd, "timeout", cobra.NoFileCompletions)
}

func (f *setupFlags) addYesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&f.skipConfirmation, "yes", "y", false, "Do not ask for confirmation")
}

// clusterSetup holds what the install, uninstall and migrate commands work with: the installer, the cluster's current
// installation of Kith, and the desired settings (the current ones, overridden by the flags).
type clusterSetup struct {
	install.Installer
	current install.Installation
	desired install.Settings
	// clusterName identifies the cluster for the operator, and command is how to run the CLI against it.
	clusterName, command string
}

// imageReferencePattern matches a container image reference. The pattern is deliberately loose, because the container
// runtime does the full validation.
var imageReferencePattern = regexp.MustCompile(`^[a-zA-Z0-9\[][\w.:/@\[\]-]*$`)

// withSetup checks the flags, reads the installation and calls run. Except in a dry run, it holds the cluster's lock
// meanwhile: concurrent commands would overwrite each other's settings, and delete each other's temporary pods.
func (c console) withSetup(cmd *cobra.Command, f *setupFlags, run func(context.Context, clusterSetup) error) error {
	if f.timeout <= 0 {
		return fmt.Errorf("--timeout %s: must be a positive duration such as 5m", f.timeout)
	}
	if f.image != "" && (!imageReferencePattern.MatchString(f.image) || strings.Contains(f.image, "://")) {
		return fmt.Errorf("--image %q: must be an image reference such as registry.example.com/kith:TAG", f.image)
	}
	config, err := f.readConfig()
	if err != nil {
		return err
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	defer interrupt.Cleanup(ctx, "ending the current step and deleting temporary objects")()
	if !f.dryRun {
		locked, unlock, err := cluster.Lock(ctx, client.API, describeProcess(cmd))
		switch {
		case err == nil:
			ctx = locked
			defer unlock()
		case errors.Is(err, cluster.ErrLocked):
			return fmt.Errorf("%w\nnothing was changed: run this command again when that one has ended", err)
		case apierrors.IsForbidden(err):
			fmt.Fprintf(c.err, "warning: cannot keep other kith commands from running at the same time: %v\n", err)
		default:
			return cluster.RequestError("create", cluster.Leases.In(metav1.NamespaceSystem), err)
		}
	}
	s, err := c.loadSetup(ctx, f, client, config)
	if err == nil {
		err = run(ctx, s)
	}
	if cause := context.Cause(ctx); errors.Is(cause, cluster.ErrLockLost) {
		return asExitFailure(fmt.Errorf("stopped, because %w: check the result with kith config view and kith status", cause))
	}
	return err
}

// describeProcess identifies this process as the lock's holder, so that the user of a blocked command can find it.
func describeProcess(cmd *cobra.Command) string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s, process %d on %s, since %s", cmd.CommandPath(), os.Getpid(), cmp.Or(host, "an unknown host"), time.Now().UTC().Format(time.RFC3339))
}

// loadSetup reads the installation, and applies the flags and the file of --config to it.
func (c console) loadSetup(ctx context.Context, f *setupFlags, client *cluster.Client, config string) (s clusterSetup, err error) {
	s.Client, s.Out, s.StepTimeout = client, c.out, f.timeout
	if s.current, err = install.Read(ctx, client); err != nil {
		return s, err
	}
	s.clusterName, s.command = f.cluster.describe(), c.name+f.cluster.selectionFlags()
	s.desired = install.Settings{Image: s.current.Image, Config: s.current.Config, Containers: s.current.Containers}
	s.desired.Image.Name = cmp.Or(f.image, s.current.Image.Name, c.build.releaseImage(), install.ManifestImage())
	if f.pullSecrets != nil {
		s.desired.Image.PullSecrets = f.pullSecrets
	}
	if f.configFile != "" {
		s.desired.Config = config
	}
	return s, nil
}

func (f *setupFlags) readConfig() (string, error) {
	if f.configFile == "" {
		return "", nil
	}
	text, err := input.ReadFile(f.configFile, 1<<20)
	if err != nil {
		return "", fmt.Errorf("--config: %w", err)
	}
	return install.CheckConfig(f.configFile, text)
}

// confirm asks the user for confirmation on standard input, unless --yes is set.
func (c console) confirm(ctx context.Context, f *setupFlags) error {
	if f.skipConfirmation {
		return nil
	}
	fmt.Fprint(c.out, "Continue? [y/N] ")
	responses := make(chan string, 1)
	go func() {
		line := ""
		if c.in != nil {
			line, _ = bufio.NewReader(c.in).ReadString('\n') // end of input counts as no
		}
		responses <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case <-ctx.Done():
	case answer := <-responses:
		if answer == "y" || answer == "yes" {
			return nil
		}
	}
	fmt.Fprintln(c.out)
	return errors.New("not confirmed, and nothing was changed: answer y, or pass --yes")
}

// asExitFailure wraps err so that the program exits with code 1 instead of the usage code 2. It returns nil if err is
// nil.
func asExitFailure(err error) error {
	if err == nil {
		return nil
	}
	return exitError{exitNotReady, err}
}
