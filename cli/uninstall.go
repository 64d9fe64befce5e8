package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
)

type uninstallFlags struct {
	setupFlags
	cleanup, prepare bool
}

// uninstallCommand returns the `kith uninstall` command.
func (c console) uninstallCommand(flags *clusterFlags) *cobra.Command {
	f := uninstallFlags{setupFlags: setupFlags{cluster: flags}}
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Remove Kith from a cluster",
		Long: `Turn node encryption off and delete the agents, after asking for confirmation. Your policies, the
traffic histories, the CRDs and the namespace stay. Each node enforces its last rules until it reboots.

With --cleanup, a privileged pod on each node also removes Kith's interfaces, routes, rules and files. Policy
enforcement then ends, and running pods lose their network. If Helm or kubectl has deleted the agents, pass
their image.

If Argo CD or Flux applies Kith, start with --prepare, which says what to commit before you remove Kith.

The exit code is 1 if a node is unreachable or fails. The other nodes are finished: run the command again later.`,
		Example: c.examples("uninstall", "uninstall --cleanup --yes"),
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.cleanup && f.prepare {
				return errors.New("--prepare and --cleanup exclude each other: --cleanup includes the preparation")
			}
			return c.withSetup(cmd, &f.setupFlags, func(ctx context.Context, s clusterSetup) error {
				if f.prepare {
					return asExitFailure(c.prepareUninstall(ctx, s, &f))
				}
				return asExitFailure(c.uninstall(ctx, s, &f))
			})
		},
	}
	cmd.Flags().BoolVar(&f.cleanup, "cleanup", false, "Also remove everything that Kith left on the nodes and Node objects")
	cmd.Flags().BoolVar(&f.prepare, "prepare", false, "Only turn node encryption off and set the status conditions to Unknown, before another tool deletes the agents")
	f.addSettingsFlags(cmd)
	f.addTimeoutFlag(cmd)
	f.addYesFlag(cmd)
	return cmd
}

const (
	uninstallWarning = "This deletes Kith's agents. New pods cannot start, policy changes have no effect, and nodes that use wireguard-go\n" +
		"lose their tunnels. Each node enforces its last rules until it reboots."
	cleanupWarning = "This deletes Kith's agents, and its interfaces, routes, firewall rules and keys on every node.\n" +
		"POLICY ENFORCEMENT ENDS, and all pods that use Kith lose their network until another CNI plugin recreates them."
	encryptionWarning   = "NODE ENCRYPTION ENDS: traffic between node IPs leaves the mesh, so that it continues without the agents."
	firewallKeptWarning = "The node firewall stays as it is until a node reboots, and is then gone. Its management ports open within\n" +
		"policy.reopenManagementAfter, and it blocks nodes that join later. To remove it now, delete the NodeFirewalls first."
	firewallEndsWarning = "THE NODE FIREWALL ENDS: every port of the nodes, including NodePorts, becomes reachable from outside."
	gitOpsAdvice        = "Run kith uninstall --prepare, and then remove Kith from the repository."
	sitesWarning        = "The tunnels between sites end. A node behind NAT keeps reaching the API server, but kubectl logs and exec cannot reach it."
)

func (c console) uninstall(ctx context.Context, s clusterSetup, f *uninstallFlags) error {
	if err := s.checkCanUninstall(); err != nil {
		return err
	}
	if err := s.useSavedSettings(ctx, &f.setupFlags); err != nil {
		return err
	}
	nodes, err := s.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	traffic, warning, remove := install.NodeTrafficOf(nodes), uninstallWarning, s.Uninstall
	if f.cleanup {
		warning, remove = cleanupWarning, s.Purge
	} else if !s.current.Installed {
		warning = "Kith has no agents in this cluster. This deletes any other objects that are left of its manifests."
	}
	if traffic.Encrypted && (s.current.Installed || f.cleanup) {
		warning += "\n" + encryptionWarning
	} else if traffic.Encrypted {
		warning += "\nThe agents were deleted with node encryption on. Traffic between nodes may be lost in the mesh until you add --cleanup."
	}
	if traffic.Sites && f.cleanup {
		warning += "\n" + sitesWarning
	}
	switch firewalls, err := s.Names(ctx, cluster.NodeFirewalls()); {
	case len(firewalls) == 0 && (err == nil || apierrors.IsNotFound(err)):
	case f.cleanup:
		warning += "\n" + firewallEndsWarning
	default:
		warning += "\n" + firewallKeptWarning
	}
	if owner := s.current.GitOpsOwner(); owner != "" {
		warning += "\n" + owner + " applies Kith, and its next sync installs Kith again.\n" + gitOpsAdvice
	}
	s.Printf("Cluster: %s\n%s", s.clusterName, warning)
	if err := c.confirm(ctx, &f.setupFlags); err != nil {
		return err
	}
	return remove(ctx, s.desired)
}

// prepareUninstall implements --prepare. A node that does not confirm is only a warning, because the chart's delete
// hook runs this, and a failure would keep Helm from uninstalling while a node is down.
func (c console) prepareUninstall(ctx context.Context, s clusterSetup, f *uninstallFlags) error {
	nodes, err := s.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	if !install.MayEncryptNodes(nodes, s.desired) {
		s.Printf("Node encryption is off.\nThis keeps the agents from writing status conditions, until you delete or reinstall them.")
		if err := c.confirm(ctx, &f.setupFlags); err != nil {
			return err
		}
		return s.withdrawConditions(ctx)
	}
	if !s.current.Installed {
		const text = "the agents were deleted with node encryption on: run kith uninstall --cleanup to remove their routes"
		return errors.Join(errors.New(text), s.withdrawConditions(ctx))
	}
	s.Printf("%s\nThe agents can no longer update their Nodes afterwards, until you delete or reinstall them.", encryptionWarning)
	nextStep := "You can delete the agents now."
	if warning := s.current.SyncWarning(nodes); warning != "" {
		s.Printf("%s", warning)
		nextStep = "Delete the agents only if no sync can happen first."
	}
	if err := c.confirm(ctx, &f.setupFlags); err != nil {
		return err
	}
	unconfirmed, err := s.StopNodeEncryption(ctx, s.desired)
	if err != nil {
		return err
	}
	var reachable, unreachable []string
	for _, n := range unconfirmed {
		if cluster.NodeUnreachable(&n) {
			unreachable = append(unreachable, n.Name)
		} else {
			reachable = append(reachable, n.Name)
		}
	}
	if len(unreachable) > 0 {
		s.Printf("warning: unreachable: %s. Traffic from there to other nodes may be lost in the mesh until kith uninstall --cleanup or a reboot.",
			output.Abbreviate(unreachable))
	}
	if len(reachable) > 0 {
		return fmt.Errorf("the agents on %s have not confirmed, so their traffic to other nodes may be lost in the mesh\n"+
			"repair them (see kith status) and repeat this command, or delete the agents (with Helm, pass --no-hooks) and run kith uninstall --cleanup at once",
			output.Abbreviate(reachable))
	}
	s.Printf("Node encryption is off on all reachable nodes. %s", nextStep)
	return s.withdrawConditions(ctx)
}

func (s clusterSetup) withdrawConditions(ctx context.Context) error {
	if err := s.MarkConditionsUnknown(ctx); err != nil {
		return err
	}
	s.Printf("The conditions of ClusterNetworkPolicies, EgressGateways and NodeFirewalls are Unknown until you install Kith again.")
	return nil
}

// useSavedSettings completes the desired settings with those that an earlier uninstallation has saved. Flags and a
// current installation take precedence.
func (s *clusterSetup) useSavedSettings(ctx context.Context, f *setupFlags) error {
	if f.configFile != "" {
		s.desired.Config = cmp.Or(s.desired.Config, install.DefaultConfig)
	}
	if s.current.Installed {
		return nil
	}
	saved, err := s.SavedSettings(ctx)
	s.desired.Image.Name = cmp.Or(f.image, saved.Image.Name, s.desired.Image.Name)
	s.desired.Config = cmp.Or(s.desired.Config, saved.Config)
	if f.pullSecrets == nil {
		s.desired.Image.PullSecrets = saved.Image.PullSecrets
	}
	return err
}

func (s clusterSetup) checkCanUninstall() error {
	if s.current.Migrating {
		return errors.New("a migration is in progress: run kith migrate rollback, or kith migrate finish first")
	}
	removal := "run helm uninstall"
	if owner := s.current.GitOpsOwner(); owner != "" {
		removal = "run kith uninstall --prepare, remove Kith from the repository of " + owner
	}
	return s.current.CheckNotHelmManaged(removal + ", and then kith uninstall --cleanup --image " + s.desired.Image.Name)
}
