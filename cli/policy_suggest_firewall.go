package cli

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/internal/agentapi/client"
)

// suggestFirewall implements `kith policy suggest --node-firewall`.
func (c console) suggestFirewall(cmd *cobra.Command, f *policySuggestFlags, args []string) (err error) {
	if len(args) > 0 {
		return errors.New("--node-firewall takes no names: select nodes with -l")
	}
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		isOwn := flag.Name == "namespace" || cmd.LocalFlags().Lookup(flag.Name) != nil
		if isOwn && !slices.Contains([]string{"node-firewall", "selector", "output", "allow-gaps"}, flag.Name) {
			err = fmt.Errorf("--%s does not apply to --node-firewall, which reads the nodes' current ports", flag.Name)
		}
	})
	if err != nil {
		return err
	}
	client, err := f.cluster.connect()
	if err != nil {
		return err
	}
	draft, err := suggestcmd.DraftFirewall(cmd.Context(), client, f.labelSelector)
	if err != nil {
		return err
	}
	text := draft.YAML()
	if f.output.Format == output.JSON {
		if text, err = yaml.YAMLToJSON(text); err != nil {
			return err
		}
		text = append(text, '\n')
	}
	if _, err := c.out.Write(text); err != nil {
		return fmt.Errorf("write the NodeFirewall: %w", err)
	}
	fmt.Fprintln(c.err, "note: the draft is in audit mode, and allows most of its ports from every address; delete those that should not be public")
	for _, gap := range draft.Gaps {
		fmt.Fprintf(c.err, "warning: the draft may lack ports: %v\n", gap)
	}
	if len(draft.Gaps) > 0 && !f.allowGaps {
		return exitError{code: exitNotReady}
	}
	return nil
}

// exposureCommand returns the hidden command that the CLI runs in an agent's container.
func (c console) exposureCommand() *cobra.Command {
	return &cobra.Command{
		Use: cluster.ExposureCommand, Short: "Print the ports that this node exposes", Hidden: true, Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			exposure, err := client.Exposure(cmd.Context(), defaultSocket())
			if err != nil {
				return err
			}
			return output.JSON.Write(c.out, exposure)
		},
	}
}
