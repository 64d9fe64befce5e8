package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// rewriteLegacyArgs translates command lines written for the first release, which used Go's flag package, into cobra's
// syntax. It handles long flags with one dash (-local), short flags with two (--o), and `policy help`.
func rewriteLegacyArgs(root *cobra.Command, args []string) []string {
	args = append([]string{}, args...) // must not be nil, or cobra would read os.Args
	cmd, _, err := root.Find(args)
	if err != nil {
		return args
	}
	if len(args) > 1 && args[0] == "policy" && args[1] == "help" {
		return append([]string{"help", "policy"}, args[2:]...)
	}
	// as a side effect, this adds the inherited flags to cmd.Flags(), which the loop below searches
	cmd.InitDefaultHelpFlag()
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		text, isFlag := strings.CutPrefix(args[i], "-")
		text = strings.TrimPrefix(text, "-")
		name, _, hasValue := strings.Cut(text, "=")
		flag, dashes := cmd.Flags().Lookup(name), "--"
		if len(name) == 1 {
			flag, dashes = cmd.Flags().ShorthandLookup(name), "-"
		}
		if !isFlag || flag == nil {
			continue
		}
		args[i] = dashes + text
		if !hasValue && flag.NoOptDefVal == "" {
			i++ // skip the flag's value
		}
	}
	return args
}

// addLegacyTimeout adds --timeout as a hidden alias of --request-timeout.
func (f *clusterFlags) addLegacyTimeout(cmd *cobra.Command) {
	cmd.Flags().Func("timeout", "", func(value string) error {
		f.overrides.Timeout = value
		return nil
	})
	cmd.Flags().Lookup("timeout").Hidden = true
}

// addLegacyVersion adds the hidden flag --version, which prints only the client version.
func addLegacyVersion(root *cobra.Command) {
	requested, help := root.Flags().Bool("version", false, ""), root.RunE
	root.Flags().Lookup("version").Hidden = true
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if !*requested {
			return help(cmd, args)
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), clientVersion())
		return err
	}
}
