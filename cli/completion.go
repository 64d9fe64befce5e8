package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// kubectlCompletion is the script that kubectl runs to complete the arguments of `kubectl kith`.
const kubectlCompletion = `#!/bin/sh
exec kubectl kith __complete "$@"
`

// completionCommand returns the `kith completion` command.
func (c console) completionCommand() *cobra.Command {
	scripts := map[string]func(*cobra.Command) error{
		"bash":       func(root *cobra.Command) error { return root.GenBashCompletionV2(c.out, true) },
		"zsh":        func(root *cobra.Command) error { return root.GenZshCompletion(c.out) },
		"fish":       func(root *cobra.Command) error { return root.GenFishCompletion(c.out, true) },
		"powershell": func(root *cobra.Command) error { return root.GenPowerShellCompletionWithDesc(c.out) },
		"kubectl":    func(*cobra.Command) error { _, err := io.WriteString(c.out, kubectlCompletion); return err },
	}
	return &cobra.Command{
		Use: "completion bash|zsh|fish|powershell|kubectl",

		DisableFlagsInUseLine: true,

		Short: "Generate a shell completion script",
		Long: `Generate a script that completes commands, flags, and the names of nodes, namespaces and pods.

To complete "kubectl kith", install the kubectl script in your PATH as kubectl_complete-kith.`,
		Example: "  source <(kith completion bash)\n" +
			"  kith completion zsh > \"${fpath[1]}/_kith\"\n" +
			"  kith completion fish > ~/.config/fish/completions/kith.fish\n" +
			"  kubectl kith completion kubectl | install -m 755 /dev/stdin /usr/local/bin/kubectl_complete-kith",
		ValidArgs: []string{"bash", "zsh", "fish", "powershell", "kubectl"},
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || scripts[args[0]] == nil {
				return fmt.Errorf("expected bash, zsh, fish, powershell or kubectl, got %q", args)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return scripts[args[0]](cmd.Root()) },
	}
}
