package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// rootCommand returns the `kith` command with all its subcommands.
func (c console) rootCommand() *cobra.Command {
	f := newClusterFlags(c.build)
	root := commandGroup(&cobra.Command{
		Use:         "kith",
		Annotations: map[string]string{cobra.CommandDisplayNameAnnotation: c.name},
		Short:       "Install, inspect, test and troubleshoot the Kith pod network",
		Example: c.examples(
			"status                        # check the health of all nodes",
			"why shop/web svc/api:80       # find out what blocks a connection",
			"policy matrix -f policies/    # evaluate policies before applying them",
		),
	}, c.exposureCommand())
	addHelpGroup(root, "Install and configure",
		c.preflightCommand(f), c.installCommand(f), c.configCommand(f), c.migrateCommand(f), c.uninstallCommand(f))
	addHelpGroup(root, "Check and troubleshoot", c.statusCommand(f), c.testCommand(f), c.whyCommand(f), c.sysdumpCommand(f))
	addHelpGroup(root, "Observe traffic and change policies", c.flowsCommand(f), c.uiCommand(f), c.policyCommand(f))
	addHelpGroup(root, "Manage keys",
		commandGroup(&cobra.Command{Use: "mesh", Short: "Manage the WireGuard and signing keys"}, c.meshRotateCommand(f), c.meshAcceptCommand(f)),
		commandGroup(&cobra.Command{Use: "gossip", Short: "Manage the gossip encryption key"}, c.gossipRotateCommand(f)))
	addHelpGroup(root, "Other commands", c.versionCommand(f), c.completionCommand())
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetOut(c.out)
	root.SetErr(c.err)
	root.SetUsageFunc(printUsage)
	root.SetFlagErrorFunc(flagError)
	f.register(root)
	c.addVersionFlag(root)
	return root
}

// addHelpGroup adds commands to root, and lists them in its help under the given title.
func addHelpGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}

// commandGroup makes g the parent of commands. Without a subcommand, g prints its help and exits with exitUsage.
func commandGroup(g *cobra.Command, commands ...*cobra.Command) *cobra.Command {
	g.AddCommand(commands...)
	g.SuggestionsMinimumDistance = 2
	// so that a misspelled subcommand is reported as such, instead of as an unknown flag
	g.FParseErrWhitelist.UnknownFlags = true
	g.Args = func(g *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		if near := g.SuggestionsFor(args[0]); len(near) > 0 {
			return fmt.Errorf("unknown command %q: did you mean %s?", args[0], strings.Join(near, " or "))
		}
		return fmt.Errorf("unknown command %q: %s --help lists them", args[0], g.CommandPath())
	}
	g.RunE = func(g *cobra.Command, _ []string) error {
		g.SetOut(g.ErrOrStderr())
		if err := g.Help(); err != nil {
			return err
		}
		return exitError{code: exitUsage}
	}
	return g
}

// noArguments rejects positional arguments.
func noArguments(_ *cobra.Command, args []string) error {
	if len(args) > 0 {
		return fmt.Errorf("takes no arguments, got %q", args)
	}
	return nil
}

// examples formats example lines for a command's help, each prefixed with the program's name.
func (c console) examples(lines ...string) string {
	for i, line := range lines {
		lines[i] = "  " + c.name + " " + line
	}
	return strings.Join(lines, "\n")
}

// helpWidth is the column at which the list of flags is wrapped.
const helpWidth = 110

const manualURL = "https://github.com/kithnet/kith/blob/main/docs/README.md"

// printUsage prints a command's syntax, examples, subcommands and flags.
func printUsage(cmd *cobra.Command) error {
	var b strings.Builder
	// runnable is false for a command that only groups subcommands.
	runnable := !cmd.HasAvailableSubCommands() || cmd.HasParent() && cmd.HasExample()
	b.WriteString("Usage:\n")
	if runnable {
		fmt.Fprintf(&b, "  %s\n", cmd.UseLine())
	}
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(&b, "  %s COMMAND [flags]\n", cmd.CommandPath())
	}
	if cmd.HasExample() {
		fmt.Fprintf(&b, "\nExamples:\n%s\n", cmd.Example)
	}
	b.WriteString(commandLists(cmd))
	own, connection := splitFlags(cmd)
	fmt.Fprintf(&b, "\nFlags:\n%s", flagList(own))
	if !cmd.HasParent() {
		fmt.Fprintf(&b, "\nConnection flags of all commands, as in kubectl:\n%s", flagList(connection))
	}
	b.WriteString("\n")
	if cmd.HasParent() && runnable && !cmd.DisableFlagsInUseLine {
		fmt.Fprintf(&b, "Connection flags, such as --kubeconfig and --context: %s --help\n", cmd.Root().CommandPath())
	}
	fmt.Fprintf(&b, "Manual: %s\n", manualURL)
	_, err := fmt.Fprint(cmd.OutOrStderr(), b.String())
	return err
}

// flagList formats flags for a help screen. pflag appends "[=true|false]" to a flag whose value has the method
// IsBoolFlag. flagList hides that method unless the flag is on by default, because only such a flag needs a value.
func flagList(flags *pflag.FlagSet) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(flag *pflag.Flag) {
		entry := *flag
		if flag.DefValue == "false" {
			entry.Value = struct{ pflag.Value }{flag.Value}
		}
		shown.AddFlag(&entry)
	})
	return shown.FlagUsagesWrapped(helpWidth)
}

// commandLists returns the part of a command's help that lists its subcommands: one list for each task, and one for the
// subcommands that belong to no task.
func commandLists(cmd *cobra.Command) string {
	var b strings.Builder
	for _, group := range slices.Concat(cmd.Groups(), []*cobra.Group{{Title: "Commands"}}) {
		heading := "\n" + group.Title + ":\n"
		for _, sub := range cmd.Commands() {
			if sub.IsAvailableCommand() && sub.GroupID == group.ID {
				fmt.Fprintf(&b, "%s  %-*s %s\n", heading, sub.NamePadding(), sub.Name(), sub.Short)
				heading = ""
			}
		}
	}
	return b.String()
}

// splitFlags separates the flags that select the cluster and the user, which every command inherits from the root, from
// the command's other flags.
func splitFlags(cmd *cobra.Command) (own, connection *pflag.FlagSet) {
	own, connection = pflag.NewFlagSet("", pflag.ContinueOnError), cmd.Root().PersistentFlags()
	for _, flags := range []*pflag.FlagSet{cmd.LocalFlags(), cmd.InheritedFlags()} {
		flags.VisitAll(func(flag *pflag.Flag) {
			if connection.Lookup(flag.Name) != flag {
				own.AddFlag(flag)
			}
		})
	}
	return own, connection
}

// flagError extends the error for an unknown flag with the advice to run --help.
func flagError(cmd *cobra.Command, err error) error {
	if _, unknown := errors.AsType[*pflag.NotExistError](err); unknown {
		return fmt.Errorf("%w: %s --help lists the flags", err, cmd.CommandPath())
	}
	return err
}
