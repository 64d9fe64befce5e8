package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/problems"
)

// installFlags are the flags of the commands that change an installation's settings.
type installFlags struct {
	setupFlags
	skipPreflight, allAtOnce, rollback bool
}

func (f *installFlags) addRolloutFlags(cmd *cobra.Command) {
	f.addTimeoutFlag(cmd)
	cmd.Flags().BoolVar(&f.skipPreflight, "skip-preflight", false, "Do not run the preflight checks")
	cmd.Flags().BoolVar(&f.allAtOnce, "all-at-once", false, "Update all nodes together, for a change after which they cannot reach nodes without it")
}

// installCommand returns the `kith install` command.
func (c console) installCommand(cluster *clusterFlags) *cobra.Command {
	f := installFlags{setupFlags: setupFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Install or upgrade Kith",
		Long: `Run the preflight checks, apply the manifests that are built into this CLI, and verify the Nodes, the tunnels and
the pod network. Run it again to upgrade. It does not change an installation that Helm manages.

An upgrade reaches one node first, and then a tenth of the nodes at a time. If it breaks a node, it stops there,
and --rollback undoes it. Unreachable nodes are skipped, and updated when they return.

The exit code is 1 if the preflight reports an error, the verification fails or a node is unreachable.`,
		Example: c.examples(
			"install --image registry.example.com/kith:TAG",
			"install --config kith.yaml --dry-run    # print the changes and the manifests",
			"install --rollback                      # undo a change that was stopped",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.withSetup(cmd, &f.setupFlags, func(ctx context.Context, s clusterSetup) error {
				// Without --image, a released CLI upgrades the cluster to the image of the CLI's own release. A cluster
				// that pulls from another repository, such as a mirror, keeps its image.
				if release := c.build.releaseImage(); f.image == "" && install.UpgradesTo(s.desired.Image.Name, release) {
					s.desired.Image.Name = release
				}
				return asExitFailure(withImageRemedy(s.install(ctx, f, c.err)))
			})
		},
	}
	f.addSettingsFlags(cmd)
	f.addRolloutFlags(cmd)
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "Print the manifests, without running the preflight or changing the cluster")
	cmd.Flags().BoolVar(&f.rollback, "rollback", false, "Undo a change that was stopped or interrupted")
	for _, other := range []string{"image", "image-pull-secret", "config", "dry-run"} {
		cmd.MarkFlagsMutuallyExclusive("rollback", other)
	}
	return cmd
}

// install runs `kith install`. With --dry-run, it writes the changes to notes, because s.Out is for the manifests.
func (s clusterSetup) install(ctx context.Context, f installFlags, notes io.Writer) error {
	if err := s.checkManagedByInstall("use helm upgrade"); err != nil {
		return err
	}
	if f.rollback {
		s.AllAtOnce = f.allAtOnce
		s.Printf("Cluster: %s", s.clusterName)
		if err := s.Rollback(ctx, s.current); err != nil {
			return err
		}
		restored, err := install.Read(ctx, s.Client)
		if err != nil {
			return err
		}
		return s.verify(ctx, restored.Settings)
	}
	manifests := s.Out
	if f.dryRun {
		s.Out = notes
	}
	if err := s.recoverLostConfig(ctx, f); err != nil {
		return err
	}
	err := s.printAndCheckChanges()
	if err == nil && f.configFile == "" {
		err = s.current.CheckConfigKnown()
	} else if err == nil {
		err = install.CheckOmittedKeys(f.configFile, install.Changes(s.current.Config, s.desired.Config))
	}
	if err != nil {
		return err
	}
	if !f.dryRun {
		return s.rollOut(ctx, f)
	}
	objects, err := install.Render(s.desired)
	if err != nil {
		return err
	}
	return install.Print(manifests, objects)
}

// recoverLostConfig makes the configuration in the nodes' records the current one, if the cluster has lost its own.
func (s *clusterSetup) recoverLostConfig(ctx context.Context, f installFlags) error {
	if !s.current.ConfigLost {
		return nil
	}
	s.current.Config = s.current.InferredConfig
	if f.dryRun {
		s.Printf("warning: a dry run does not read the configuration that an earlier installation has left on the nodes.")
	} else if recorded, err := s.RecordedConfig(ctx, s.desired.Image); err == nil {
		s.current.Config = cmp.Or(recorded, s.current.InferredConfig)
	} else if f.configFile == "" {
		return fmt.Errorf("%w\nnothing was changed: correct the cause, or pass the configuration with --config", err)
	} else {
		s.Printf("warning: %v.", err)
	}
	if f.configFile == "" {
		s.desired.Config = s.current.Config
	}
	return nil
}

func (s clusterSetup) checkManagedByInstall(helmAdvice string) error {
	if err := s.current.CheckNotHelmManaged(helmAdvice); err != nil {
		return err
	}
	if s.current.Migrating {
		return errors.New("a migration is in progress: kith migrate accepts the same settings until kith migrate finish")
	}
	return nil
}

// printAndCheckChanges names the cluster and the settings that will change, and refuses a change that cannot work.
func (s clusterSetup) printAndCheckChanges() error {
	s.Printf("Cluster: %s", s.clusterName)
	if from, to := s.current.Image.Name, s.desired.Image.Name; s.current.Installed && from != to {
		s.Printf("  image: %s -> %s", from, to)
	}
	for _, change := range install.Changes(s.current.Config, s.desired.Config) {
		s.Printf("  %s", change)
	}
	for _, warning := range s.current.Warnings() {
		s.Printf("warning: %s.", warning)
	}
	return s.current.CheckStateDirKept(s.desired.Config)
}

// withImageRemedy adds the remedy to an error that a missing image has caused.
func withImageRemedy(err error) error {
	if errors.Is(err, cluster.ErrImageMissing) {
		return fmt.Errorf("%w\n%s", err, cluster.MissingImageRemedy)
	}
	return err
}

// rollOut checks, applies and verifies the desired settings.
func (s clusterSetup) rollOut(ctx context.Context, f installFlags) error {
	if !f.skipPreflight {
		s.Printf("Checking the cluster with image %s.", s.desired.Image.Name)
		report, err := s.runPreflight(ctx)
		if err != nil {
			return err
		}
		// Unreachable nodes must not block the others. The verification names them and fails.
		report = report.AsWarning(problems.PreflightNodeUnreachable)
		if report.Print(s.Out); !report.Passed {
			return errors.New("the preflight failed, and nothing was changed")
		}
	}
	// This check follows the preflight, because only the preflight names all nodes that lack the image.
	if s.desired.Image.Name != s.current.Image.Name {
		if err := s.CheckKindsSupported(ctx, s.desired.Image); err != nil {
			return err
		}
	}
	s.AllAtOnce, s.SkipPreflight = f.allAtOnce, f.skipPreflight
	err := s.Install(ctx, s.current, s.desired)
	if stopped, ok := errors.AsType[*install.StoppedError](err); ok && len(stopped.ChangedNodes) > 0 {
		return fmt.Errorf("%w\nTo go back, run: %s install --rollback\n"+
			"To try again, correct the cause and repeat this command. If the change works only once all nodes have it, add --all-at-once", err, s.command)
	} else if err != nil {
		return err
	}
	err = s.verify(ctx, s.desired)
	if err != nil && s.current.Installed && !errors.Is(err, install.ErrUnreachableNodes) && !errors.Is(err, install.ErrSettingsReplaced) {
		return fmt.Errorf("%w%s", err, s.undoAdvice())
	}
	return err
}

func (s clusterSetup) verify(ctx context.Context, applied install.Settings) error {
	complete, err := s.Verify(ctx, applied)
	switch {
	case err != nil:
		return err
	case complete:
		s.Printf("Kith is ready. To test Services, DNS and policies too, run: %s test", s.command)
	default:
		s.Printf("Kith is installed and its tunnels work, but connections between pods are not verified on the nodes above.")
	}
	return nil
}

// undoAdvice returns lines with the commands that revert a change that has reached all nodes.
func (s clusterSetup) undoAdvice() (advice string) {
	if changes := install.Changes(s.current.Config, s.desired.Config); len(changes) > 0 {
		advice += fmt.Sprintf("\nTo go back to the previous configuration, run: %s config set --all-at-once %s", s.command, install.UndoArguments(changes))
	}
	if previous := s.current.Image.Name; previous != s.desired.Image.Name {
		advice += fmt.Sprintf("\nTo go back to the previous image, run with that version's CLI: %s install --image %s", s.command, output.ShellQuote(previous))
	}
	return advice
}
