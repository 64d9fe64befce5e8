package cli

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/migrate"
)

type migrateFlags struct {
	setupFlags
	options migrate.Migrator
}

// errDryRun is returned instead of asking for confirmation, to stop a command after it has printed its plan.
var errDryRun = errors.New("dry run")

// migrateCommand returns the `kith migrate` command.
func (c console) migrateCommand(cluster *clusterFlags) *cobra.Command {
	f := &migrateFlags{setupFlags: setupFlags{cluster: cluster}}
	cmd := c.withMigrationAction(f, func(ctx context.Context, m migrate.Migrator, s install.Settings) error { return m.Migrate(ctx, s) }, &cobra.Command{
		Use:   "migrate",
		Short: "Move a running cluster from flannel to Kith",
		Long: `Replace flannel, or another CNI plugin that routes each Node's spec.podCIDR, one node at a time. After the
preflight checks and your confirmation, each node is cordoned, drained within its PodDisruptionBudgets, switched
to Kith and verified. The previous plugin must keep running until all nodes are migrated.

If the command fails or is interrupted, run it again to resume. It skips unreachable nodes, and then exits with 1.`,
		Example: c.examples(
			"migrate --image registry.example.com/kith:TAG --dry-run    # print the plan",
			"migrate --image registry.example.com/kith:TAG --node worker-1",
			"migrate                                                    # resume, with all other nodes",
		),
	})
	f.addSettingsFlags(cmd)
	f.addNodeFlags(cmd)
	rollback := c.withMigrationAction(f, func(ctx context.Context, m migrate.Migrator, _ install.Settings) error { return m.Rollback(ctx) }, &cobra.Command{
		Use:   "rollback",
		Short: "Return migrated nodes to the previous CNI plugin",
		Long: `Drain each migrated node, remove Kith from it and verify it. Without --node, also uninstall Kith. The previous
plugin must still be running.`,
		Example: c.examples("migrate rollback", "migrate rollback --node worker-1"),
	})
	f.addNodeFlags(rollback)
	cmd.AddCommand(rollback, c.withMigrationAction(f, func(ctx context.Context, m migrate.Migrator, _ install.Settings) error { return m.Finish(ctx) }, &cobra.Command{
		Use:   "finish",
		Short: "Remove what is left of the previous CNI plugin",
		Long: `Once all nodes use Kith and you have deleted the previous plugin's DaemonSet, remove its routes, interfaces,
firewall rules and configuration from the nodes, and restart the agents without the migration settings.`,
		Example: c.examples("migrate finish"),
	}))
	return cmd
}

func (f *migrateFlags) addNodeFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.options.Only, "node", nil, "Change only these `nodes`, in this order")
	flags.BoolVar(&f.options.Force, "force", false, "Also evict pods that no controller recreates")
	flags.BoolVar(&f.options.SkipConnectivity, "skip-connectivity-check", false, "Do not test connections between pods, for example because policies deny them")
	completeFlag(cmd, "node", f.cluster.completeNodes)
}

// withMigrationAction adds the flags that all migrate commands share to cmd, and sets cmd to call run. The Migrator
// passed to run asks the user to confirm its plan, or stops after printing the plan if --dry-run is set.
func (c console) withMigrationAction(f *migrateFlags, run func(context.Context, migrate.Migrator, install.Settings) error, cmd *cobra.Command) *cobra.Command {
	cmd.Args = noArguments
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.withSetup(cmd, &f.setupFlags, func(ctx context.Context, s clusterSetup) error {
			if err := s.checkMigrationSettings(f.configFile); err != nil {
				return asExitFailure(err)
			}
			m := f.options
			m.Installer, m.Current = s.Installer, s.current
			m.Confirm = func() error {
				if f.dryRun {
					return errDryRun
				}
				return c.confirm(ctx, &f.setupFlags)
			}
			if err := run(ctx, m, s.desired); !errors.Is(err, errDryRun) {
				return asExitFailure(err)
			}
			return nil
		})
	}
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "Print the plan and stop")
	f.addTimeoutFlag(cmd)
	f.addYesFlag(cmd)
	return cmd
}

// checkMigrationSettings prints the cluster and the changed settings, and refuses the changes that `kith install` does.
func (s clusterSetup) checkMigrationSettings(configFile string) error {
	if err := s.current.CheckNotHelmManaged("kith migrate manages its own installation"); err != nil {
		return err
	}
	if err := s.printAndCheckChanges(); err != nil || !s.current.Installed {
		return err
	}
	if configFile == "" {
		return s.current.CheckConfigKnown()
	}
	return install.CheckOmittedKeys(configFile, install.Changes(s.current.Config, s.desired.Config))
}
