// Package migrate moves a running cluster from another CNI plugin to Kith and back, one node at a time.
//
// The previous plugin runs on all nodes until the end. Kith runs on the nodes with install.MigratedLabel, with the same
// pod CIDRs.
//
// Invariants:
//   - All state is stored in the cluster.
//   - A node is cordoned and tainted from before its first change until it has been verified.
//   - Every step is idempotent, so running a command again resumes it. An interrupted migration can be rolled back, and
//     an interrupted rollback can be migrated again.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/preflight"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/internal/problems"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// breakGlassGroup is the group whose members Kith's admission policy allows to remove Kith's Node annotations. A
// rollback must remove them, or the other agents would keep routing the node through the mesh.
const breakGlassGroup = "kith:break-glass"

// Migrator implements `kith migrate` and its subcommands.
type Migrator struct {
	install.Installer
	Current install.Installation
	// Only restricts the nodes to change, and sets their order.
	Only []string
	// Force allows evicting pods that no controller would recreate, and rolling back although no DaemonSet of the
	// previous plugin is found.
	Force bool
	// SkipConnectivity omits the test pods, for clusters whose policies deny their traffic.
	SkipConnectivity bool
	// Confirm is called after the plan is printed and before the first change.
	Confirm func() error
}

func hasMigratedLabel(n corev1.Node) bool { return n.Labels[install.MigratedLabel] != "" }

func isMigrated(n corev1.Node) bool { return hasMigratedLabel(n) && !hasMigrationTaint(n) }

func usesPreviousPlugin(n corev1.Node) bool { return !hasMigratedLabel(n) && !hasMigrationTaint(n) }

func nodeNames(nodes []corev1.Node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.Name)
	}
	return all
}

// pendingNodes returns the nodes for which done is false, in processing order. A node whose change was interrupted
// comes first. If onlyNames is not empty, just the named nodes follow, in the given order. Otherwise all others follow,
// with control plane nodes last.
func pendingNodes(nodes []corev1.Node, onlyNames []string, done func(corev1.Node) bool) ([]corev1.Node, error) {
	for _, name := range onlyNames {
		if !slices.Contains(nodeNames(nodes), name) {
			return nil, fmt.Errorf("--node %s: there is no such Linux node", name)
		}
	}
	rank := func(n corev1.Node) int {
		_, controlPlane := n.Labels["node-role.kubernetes.io/control-plane"]
		switch {
		case hasMigrationTaint(n):
			return -1
		case len(onlyNames) > 0:
			return slices.Index(onlyNames, n.Name)
		case controlPlane:
			return 1
		}
		return 0
	}
	todo := slices.DeleteFunc(slices.Clone(nodes), func(n corev1.Node) bool {
		return done(n) || len(onlyNames) > 0 && !slices.Contains(onlyNames, n.Name) && !hasMigrationTaint(n)
	})
	slices.SortStableFunc(todo, func(a, b corev1.Node) int { return rank(a) - rank(b) })
	return todo, nil
}

// Migrate starts or resumes a migration.
func (m Migrator) Migrate(ctx context.Context, s install.Settings) error {
	if m.Current.Installed && (!m.Current.Migrating || m.Current.Migration == nil) {
		return errors.New("no migration is in progress, and Kith is already installed: to complete an interrupted kith migrate finish, run that again")
	}
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	todo, err := pendingNodes(nodes, m.Only, isMigrated)
	if err != nil {
		return err
	}
	if s.Migration, err = m.migrationConfig(ctx, s, nodes); err != nil {
		return err
	}
	if _, err := m.ImpersonateWithGroup(ctx, breakGlassGroup); err != nil {
		m.Printf("warning: these credentials could not roll the migration back, because a rollback must impersonate the group %s: %v", breakGlassGroup, err)
	}
	m.Printf("Plan: run Kith beside the previous plugin, which keeps %s, and move these nodes to Kith:", output.Abbreviate(s.Migration.Interfaces))
	if err := m.confirmPlan(ctx, todo); err != nil {
		return err
	}
	if err := m.Install(ctx, m.Current, s); err != nil {
		return fmt.Errorf("%w\nrun kith migrate to resume: without --image and --config, it returns all agents to the installed settings", err)
	}
	if err := m.moveNodes(ctx, todo, func(ctx context.Context, n corev1.Node) error { return m.moveToKith(ctx, s, n) }); err != nil {
		return fmt.Errorf("%w\nrun kith migrate to resume, or kith migrate rollback to go back", err)
	}
	return m.printRemaining(ctx)
}

// migrationConfig returns the "migration" section of the agents' configuration. It runs the preflight checks when a
// migration starts, but not when one is resumed, because the checks do not apply to a partly migrated cluster.
func (m Migrator) migrationConfig(ctx context.Context, s install.Settings, nodes []corev1.Node) (*install.Migration, error) {
	if m.Current.Installed {
		return &install.Migration{Interfaces: m.Current.Migration.Interfaces, Nodes: nodeNames(nodes)}, nil
	}
	if i := slices.IndexFunc(nodes, hasMigratedLabel); i >= 0 {
		return nil, fmt.Errorf("node %s has the label %s of an earlier migration: run kith uninstall --cleanup first", nodes[i].Name, install.MigratedLabel)
	}
	report, err := preflight.Run(ctx, m.Client, preflight.Options{Image: s.Image, Config: s.Config, Timeout: m.StepTimeout, Progress: m.Out})
	if err != nil {
		return nil, err
	}
	report = report.Without(problems.PreflightMigrationRequired)
	switch report.Print(m.Out); {
	case !report.Passed:
		return nil, errors.New("the preflight failed, and nothing was changed")
	case report.Previous == nil:
		return nil, errors.New("no other CNI plugin provides the pod network: run kith install")
	case report.Previous.Name != preflight.Flannel:
		m.Printf("warning: migration is tested only from flannel, and this cluster uses %s.", report.Previous.Name)
	}
	return &install.Migration{Interfaces: report.Previous.Interfaces, Nodes: nodeNames(nodes)}, nil
}

func (m Migrator) printRemaining(ctx context.Context) error {
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	if rest := slices.DeleteFunc(nodes, isMigrated); len(rest) > 0 {
		m.Printf("These nodes use the previous plugin, without encryption or Kith's policies: %s.", output.Abbreviate(nodeNames(rest)))
	} else {
		m.Printf("All nodes use Kith. To complete the migration, delete the previous plugin's DaemonSet and run: kith migrate finish")
	}
	return nil
}

// Rollback returns nodes to the previous plugin, and uninstalls Kith once no node uses it.
func (m Migrator) Rollback(ctx context.Context) error {
	if !m.Current.Migrating || m.Current.Migration == nil {
		return errors.New("no migration is in progress: after kith migrate finish, going back needs a planned outage")
	}
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	todo, err := pendingNodes(nodes, m.Only, usesPreviousPlugin)
	if err != nil {
		return err
	}
	daemons, err := preflight.PluginDaemonSets(ctx, m.Client)
	if err != nil {
		return err
	}
	if len(daemons) == 0 && !m.Force {
		return errors.New("found no DaemonSet of the previous plugin: install it again, or pass --force if it runs under an unknown name")
	}
	admin, err := m.ImpersonateWithGroup(ctx, breakGlassGroup)
	if err != nil {
		return fmt.Errorf("a rollback must impersonate your user with the group %s: %w", breakGlassGroup, err)
	}
	m.Printf("Plan: return these nodes to the previous plugin, which must still be running. Kith stops encrypting their traffic and enforcing policies there.")
	if err := m.confirmPlan(ctx, todo); err != nil {
		return err
	}
	if err := m.moveNodes(ctx, todo, func(ctx context.Context, n corev1.Node) error { return m.moveToPreviousPlugin(ctx, admin, n) }); err != nil {
		return fmt.Errorf("%w\nrun kith migrate rollback to resume", err)
	}
	if len(m.Only) > 0 {
		return m.printRemaining(ctx)
	}
	return m.Purge(ctx, m.Current.Settings)
}

// Finish removes what is left of the previous plugin, and turns Kith into a regular installation.
func (m Migrator) Finish(ctx context.Context) error {
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	if err := m.checkCanFinish(ctx, nodes); err != nil {
		return err
	}
	m.Printf("Plan: remove the previous plugin's routes, interfaces and configuration from %d nodes, and restart the agents. A rollback is then no longer possible.", len(nodes))
	if err := m.Confirm(); err != nil {
		return err
	}
	if err := m.finish(ctx, nodes); err != nil {
		return fmt.Errorf("%w\nthe migration is not complete: run kith migrate finish again", err)
	}
	m.Printf("The migration is complete.")
	return nil
}

func (m Migrator) finish(ctx context.Context, nodes []corev1.Node) error {
	var request nodetask.Request
	for i := range nodes {
		request.PodCIDRs = append(request.PodCIDRs, overlaykube.ToMeshNode(&nodes[i]).RequestedPodCIDRs...)
	}
	s := m.Current.Settings
	s.Migration = nil
	// Remove the previous plugin's routes first, because the restarted agents will install their own routes in the main
	// routing table.
	if err := m.RunOnNodes(ctx, s, nodetask.RemovePrevious, request, nodes...); err != nil {
		return err
	}
	if err := m.Install(ctx, m.Current, s); err != nil {
		return err
	}
	if _, err := m.Verify(ctx, s); err != nil {
		return err
	}
	// Remove the labels last, because they allow the command to be repeated.
	for _, n := range nodes {
		if err := m.editNodeWithRetry(ctx, n.Name, func(n *corev1.Node) { delete(n.Labels, install.MigratedLabel) }); err != nil {
			return err
		}
	}
	return nil
}

func (m Migrator) checkCanFinish(ctx context.Context, nodes []corev1.Node) error {
	if !m.Current.Installed {
		return cluster.ErrNotInstalled
	}
	if !m.Current.Migrating && !slices.ContainsFunc(nodes, hasMigratedLabel) {
		return errors.New("no migration is in progress")
	}
	// The new configuration would reach a node when it returns, before the previous plugin's routes are gone from it.
	if _, unreachable := splitUnreachable(nodes); len(unreachable) > 0 {
		return fmt.Errorf("%w\nnothing was changed: afterwards, run kith migrate finish again", unreachableError(unreachable))
	}
	if rest := slices.DeleteFunc(slices.Clone(nodes), isMigrated); m.Current.Migrating && len(rest) > 0 {
		return fmt.Errorf("these nodes are not migrated yet: %s: run kith migrate", output.Abbreviate(nodeNames(rest)))
	}
	daemons, err := preflight.PluginDaemonSets(ctx, m.Client)
	if err == nil && len(daemons) > 0 {
		d := daemons[0]
		err = fmt.Errorf("%s is still installed: uninstall it, for example with kubectl -n %s delete daemonset %s --cascade=foreground", d.Plugin, d.Namespace, d.Name)
	}
	return err
}
