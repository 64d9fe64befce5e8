package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/keys"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/client"
)

// meshRotateCommand returns the `kith mesh rotate` command.
func (c console) meshRotateCommand(f *clusterFlags) *cobra.Command {
	var node nodeFlags
	var output formatFlag
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Rotate the WireGuard keys of all nodes",
		Long: `Rotate the WireGuard keys of all nodes. Pods lose no packets. Each node has two WireGuard devices (lanes) and
replaces the key of one at a time. Traffic moves to a new key after its handshake has completed.`,
		Example: c.examples(
			"mesh rotate",
			"status    # follow the progress",
		),
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			wanted, err := requestRotation(cmd.Context(), f, node)
			switch {
			case err != nil:
				return exitError{exitNotReady, err}
			case output.Structured():
				return output.Write(c.out, wanted)
			}
			text := "Rotating WireGuard keys to generation %d"
			_, err = fmt.Fprintf(c.out, text+". Run '%s status' to follow the progress.\n", wanted.Generation, c.name)
			return err
		},
	}
	node.register(cmd)
	output.register(cmd, "text", "json", "yaml")
	return cmd
}

// requestRotation asks one agent to rotate its WireGuard keys. The other agents see that agent's new key generation,
// and then rotate their keys too.
func requestRotation(ctx context.Context, f *clusterFlags, node nodeFlags) (agentapi.Rotation, error) {
	if node.local || node.hasOnlyLocalAgent(f) {
		timeout, err := f.timeout()
		if err != nil {
			return agentapi.Rotation{}, err
		}
		ctx, cancel := cluster.WithTimeout(ctx, timeout)
		defer cancel()
		return client.Rotate(ctx, node.socket)
	}
	client, err := f.connect()
	if err != nil {
		return agentapi.Rotation{}, err
	}
	return keys.RotateMesh(ctx, client)
}
