package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
)

// configCommand returns the `kith config` command.
func (c console) configCommand(f *clusterFlags) *cobra.Command {
	return commandGroup(&cobra.Command{Use: "config", Short: "Show and change the agents' configuration"},
		c.configViewCommand(f), c.configSetCommand(f), c.configUnsetCommand(f))
}

func (c console) configViewCommand(flags *clusterFlags) *cobra.Command {
	var all bool
	var format formatFlag
	cmd := &cobra.Command{
		Use:   "view",
		Short: "Print the installed configuration",
		Long: `Print the keys that are set in the agents' ConfigMap, as a file that kith install --config accepts. An agent reads
the ConfigMap when it starts, so an edit with kubectl appears here before it takes effect.`,
		Example: c.examples("config view > kith.yaml", "config view --all    # with the defaults"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			installed, err := c.installedValues(cmd.Context(), flags)
			if err != nil {
				return err
			}
			values := install.Values{}
			if all {
				values = install.Defaults()
			}
			maps.Copy(values, installed)
			return c.printValues(values, format)
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "Also print the keys that have their default")
	format.register(cmd, "yaml", "json")
	return cmd
}

func (c console) installedValues(ctx context.Context, flags *clusterFlags) (install.Values, error) {
	client, err := flags.connect()
	if err != nil {
		return nil, err
	}
	current, err := install.Read(ctx, client)
	if err == nil && !current.Installed {
		err = cluster.ErrNotInstalled
	}
	if err = errors.Join(err, current.CheckConfigKnown()); err != nil {
		return nil, err
	}
	if current.Unfinished {
		fmt.Fprintln(c.err, "warning: "+c.unfinishedChangeText(flags))
	}
	return install.ParseValues(current.Config)
}

// unfinishedChangeText describes an installation for which install.Unfinished is true.
func (c console) unfinishedChangeText(flags *clusterFlags) string {
	return fmt.Sprintf("a change by kith install or kith config is unfinished, so the nodes' settings may differ. "+
		"If that command has ended, repeat it, or run: %s%s install --rollback", c.name, flags.selectionFlags())
}

func (c console) printValues(values install.Values, format formatFlag) error {
	text := cmp.Or(values.String(), "{}\n")
	if format.Format == "yaml" {
		_, err := fmt.Fprint(c.out, text)
		return err
	}
	var tree any
	if err := yaml.Unmarshal([]byte(text), &tree); err != nil {
		return err
	}
	return format.Write(c.out, tree)
}

func (c console) configSetCommand(flags *clusterFlags) *cobra.Command {
	return c.withConfigEdit(flags, setValues, &cobra.Command{
		Use:   "set KEY=VALUE...",
		Short: "Change configuration keys, and keep the others",
		Long: `Set keys of the agents' configuration, and roll the change out and verify it as kith install does. The image stays
the same. Separate the items of a list with commas; a new list replaces the old one.`,
		Example: c.examples("config set encryptNodes=true", "config set wireguard.rotation=24h nonMasqueradeCIDRs=10.1.0.0/16,10.2.0.0/16"),
	})
}

// setValues applies arguments of the form KEY=VALUE, or the two arguments KEY VALUE.
func setValues(values install.Values, args []string) error {
	if len(args) == 2 && !strings.Contains(args[0], "=") && !strings.Contains(args[1], "=") {
		return values.Set(args[0], args[1])
	}
	seen := map[string]bool{}
	for _, arg := range args {
		key, text, ok := strings.Cut(arg, "=")
		if !ok {
			return fmt.Errorf("%q has no value: write KEY=VALUE", arg)
		} else if seen[key] {
			return fmt.Errorf("%q is given twice", key)
		}
		seen[key] = true
		if err := values.Set(key, text); err != nil {
			return err
		}
	}
	return nil
}

func (c console) configUnsetCommand(flags *clusterFlags) *cobra.Command {
	unset := func(values install.Values, keys []string) (err error) {
		for _, key := range keys {
			err = errors.Join(err, values.Unset(key))
		}
		return err
	}
	return c.withConfigEdit(flags, unset, &cobra.Command{
		Use:     "unset KEY...",
		Short:   "Return configuration keys to their defaults",
		Long:    "Remove keys from the agents' configuration, and roll the change out and verify it as kith install does.",
		Example: c.examples("config unset logLevel"),
	})
}

// withConfigEdit sets cmd to apply edit to the installed configuration, and to roll out the result.
func (c console) withConfigEdit(flags *clusterFlags, edit func(install.Values, []string) error, cmd *cobra.Command) *cobra.Command {
	f := installFlags{setupFlags: setupFlags{cluster: flags}}
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) == 0 {
			return errors.New("needs at least one key: kith config view --all lists them")
		}
		return nil
	}
	cmd.ValidArgsFunction = func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return slices.Sorted(maps.Keys(install.Defaults())), cobra.ShellCompDirectiveNoFileComp
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.withSetup(cmd, &f.setupFlags, func(ctx context.Context, s clusterSetup) error {
			if err := s.checkConfigEditable(); err != nil {
				return asExitFailure(err)
			}
			values, err := install.ParseValues(s.current.Config)
			if err == nil {
				err = edit(values, args)
			}
			if err == nil {
				err = values.Check()
			}
			if err != nil {
				return err
			}
			s.desired.Config = values.String()
			if err := s.printAndCheckChanges(); err != nil {
				return asExitFailure(err)
			}
			if len(install.Changes(s.current.Config, s.desired.Config)) == 0 {
				s.Printf("  no value changes")
			}
			if f.dryRun {
				return nil
			}
			return asExitFailure(s.rollOut(ctx, f))
		})
	}
	f.addRolloutFlags(cmd)
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "Print the changes and stop")
	return cmd
}

func (s clusterSetup) checkConfigEditable() error {
	if !s.current.Installed {
		return cluster.ErrNotInstalled
	}
	if err := s.checkManagedByInstall("set the keys under config in its values, and run helm upgrade"); err != nil {
		return err
	}
	return errors.Join(s.current.CheckConfigKnown(), s.current.CheckSameManifests())
}
