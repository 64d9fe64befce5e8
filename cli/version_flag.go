package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// addVersionFlag adds the hidden flag --version, which prints only the client version.
func (c console) addVersionFlag(root *cobra.Command) {
	requested, help := root.Flags().Bool("version", false, ""), root.RunE
	root.Flags().Lookup("version").Hidden = true
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if !*requested {
			return help(cmd, args)
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), c.build.clientVersion())
		return err
	}
}
