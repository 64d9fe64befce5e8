package trial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
)

const (
	// minFirewallTrial is the shortest trial of a NodeFirewall. It leaves time for every kubelet to renew its Lease,
	// which a kubelet does every ten seconds.
	minFirewallTrial   = 30 * time.Second
	connectTimeout     = 5 * time.Second
	accessPollInterval = 2 * time.Second
)

// accessCheck verifies that the NodeFirewalls of a trial lock out neither the operator nor a node.
type accessCheck struct {
	*cluster.Client
	out    io.Writer
	agents []cluster.Agent
	// before has the cluster's NodeFirewalls at the start. exposures[i] is what the node of agents[i] exposed then.
	before    []nodefirewall.NodeFirewall
	exposures []agentapi.HostExposure
	// unconfirmedFirewalls has the trial's objects whose management list is not confirmed in the cluster yet.
	unconfirmedFirewalls []nodefirewall.NodeFirewall
	// logins are the nodes' ports for SSH and the like.
	logins loginEndpoints
	// exposedAt is when exposures was read.
	exposedAt time.Time
	// publicPorts has the management ports that are open to all on a node with a restriction.
	publicPorts []uint16
}

// newAccessCheck records the state before the objects are applied.
func newAccessCheck(ctx context.Context, client *cluster.Client, objects []nodefirewall.NodeFirewall, out io.Writer) (a *accessCheck, err error) {
	a = &accessCheck{Client: client, out: out}
	if a.before, err = client.ListNodeFirewalls(ctx); apierrors.IsNotFound(err) {
		return nil, errors.New("the cluster lacks the NodeFirewall CRD: upgrade Kith")
	} else if err != nil {
		return nil, err
	}
	if a.agents, err = client.Agents(ctx); err != nil {
		return nil, err
	}
	// Skip the agents whose Node has been deleted.
	a.agents = slices.DeleteFunc(a.agents, func(agent cluster.Agent) bool { return agent.Object == nil })
	if err := cmp.Or(a.checkNothingExpires(objects), a.findUnconfirmed(objects)); err != nil {
		return nil, err
	}
	var failed []error
	a.exposedAt = time.Now()
	a.exposures, failed = client.Exposures(ctx, a.agents)
	if _, err := a.kubeletHeartbeats(ctx); errors.Join(append(failed, err)...) != nil {
		return nil, errors.Join(append(failed, err)...)
	}
	a.logins = a.findLogins(ctx, slices.Concat(objects, a.before))
	a.warnAboutLoadBalancers(ctx)
	return a, nil
}

// checkNothingExpires returns an error if the operator's access during the trial might come from another object that is
// going to expire.
func (a *accessCheck) checkNothingExpires(objects []nodefirewall.NodeFirewall) error {
	restricts := nodefirewall.AsWritten(slices.Concat(objects, a.before), nodefirewall.Network{}).Restricted
	for _, other := range a.before {
		isReplaced := slices.ContainsFunc(objects, func(o nodefirewall.NodeFirewall) bool { return other.Name == o.Name || other.Name == o.Name+copySuffix })
		if !isReplaced && other.EnforcedAt(time.Now()) && !other.Window.Until.IsZero() && (other.InTrial || restricts) {
			return fmt.Errorf("NodeFirewall %s is %s, and could hide a lock-out until then: wait, or delete it", other.Name, other.Window.Describe(time.Now()))
		}
	}
	return nil
}

// findUnconfirmed sets a.unconfirmed. It returns an error for an object whose effect a trial would not show.
func (a *accessCheck) findUnconfirmed(objects []nodefirewall.NodeFirewall) error {
	others := slices.DeleteFunc(slices.Clone(a.before), func(old nodefirewall.NodeFirewall) bool {
		return !old.EnforcedAt(time.Now()) || !old.HasLostList() || slices.Contains(nodefirewall.Names(objects), old.Name)
	})
	for _, o := range objects {
		if !slices.ContainsFunc(a.agents, func(agent cluster.Agent) bool { return o.Selects(agent.Object.Labels) }) {
			return fmt.Errorf("NodeFirewall %s selects no node, so a trial would show nothing: correct spec.nodeSelector, or use kubectl apply", o.Name)
		}
		if !o.Management.Requested || slices.ContainsFunc(a.before, func(old nodefirewall.NodeFirewall) bool {
			return old.Name == o.Name && old.EnforcedAt(time.Now()) && !old.InTrial && old.Management.Confirmed() && old.Management.Digest == o.Management.Digest
		}) {
			continue
		}
		for _, agent := range a.agents {
			if open := nodefirewall.Select(others, agent.Object.Labels); len(open) > 0 && o.Selects(agent.Object.Labels) {
				return fmt.Errorf("the management list of NodeFirewall %s cannot be tested, because the unconfirmed NodeFirewall %s keeps those ports open on %s: apply both together, or delete %[2]s",
					o.Name, open[0].Name, agent.Node)
			}
		}
		a.unconfirmedFirewalls = append(a.unconfirmedFirewalls, o)
	}
	return nil
}

// verify returns nil once all nodes enforce the rules, and the operator and every kubelet still have access. It calls
// onDenied for the nodes' sockets that the rules have cut off.
func (a *accessCheck) verify(ctx context.Context, onDenied func(flow.Record)) error {
	if err := a.awaitRules(ctx); err != nil {
		return err
	}
	if len(a.publicPorts) > 0 {
		fmt.Fprintf(a.out, "warning: despite management.from, the objects allow every address on TCP %v\n", slices.Compact(slices.Sorted(slices.Values(a.publicPorts))))
	}
	heartbeats, err := a.kubeletHeartbeats(ctx)
	known, failed := a.Exposures(ctx, a.agents)
	if err = cmp.Or(a.checkAPIServer(ctx), err, errors.Join(failed...)); err != nil {
		return err
	}
	for i, agent := range a.agents {
		for _, c := range known[i].DeniedConnections {
			if !a.isDead(agent.Node, c) {
				onDenied(denialRecord(agent.Node, c))
			}
		}
	}
	fmt.Fprintln(a.out, "New connections from this machine reach the API server.")
	if err := a.awaitLogins(ctx, known); err != nil {
		return err
	}
	if err := a.awaitListedClients(ctx, known); err != nil {
		return err
	}
	if err := a.poll(ctx, func() error { return a.checkKubelets(ctx, heartbeats) }); err != nil {
		return err
	}
	fmt.Fprintln(a.out, "Every kubelet still reaches the API server.")
	return nil
}

// isDead reports whether the client of a socket no longer exists, and prints the socket if so. The agent has asked each
// idle client for an ACK before the trial.
func (a *accessCheck) isDead(node string, c agentapi.DeniedConnection) bool {
	dead := c.Idle > agentapi.IdleProbeAfter+time.Since(a.exposedAt)
	if dead {
		fmt.Fprintf(a.out, "The connection from %s to %s:%d does not count: it has been idle for %s, and its client did not answer before the trial.\n",
			c.Client.Addr(), node, c.Dialed.Port(), c.Idle.Round(time.Second))
	}
	return dead
}

func (a *accessCheck) checkAPIServer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	if err := a.CheckNewConnection(ctx); err != nil {
		return fmt.Errorf("this machine can no longer connect to the API server; management.from must list its address, and that of any load balancer in between%s: %w",
			a.earlierClients(), err)
	}
	return nil
}

// earlierClients describes who used the management ports before the trial. One of those addresses is this machine's as
// the nodes see it, which the operator may not know if NAT lies in between.
func (a *accessCheck) earlierClients() string {
	var clients []string
	for _, e := range a.exposures {
		for _, client := range e.ManagementClients {
			clients = append(clients, client.Addr().String())
		}
	}
	if len(clients) == 0 {
		return ""
	}
	slices.Sort(clients)
	return " (before the trial, the nodes saw " + output.Abbreviate(slices.Compact(clients)) + ")"
}

// poll repeats check until it succeeds, ctx ends, or this machine has lost the API server.
func (a *accessCheck) poll(ctx context.Context, check func() error) (last error) {
	for {
		err := check()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return cmp.Or(last, err) // the earlier error names the cause
		}
		last = err
		if err := a.checkAPIServer(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		task.Sleep(ctx, accessPollInterval)
	}
}

// awaitRules waits until every node enforces the cluster's current objects, including their restrictions.
func (a *accessCheck) awaitRules(ctx context.Context) error {
	return a.poll(ctx, func() error {
		objects, err := a.ListNodeFirewalls(ctx)
		if err != nil {
			return err
		}
		nodes, err := a.ExecReports(ctx, cluster.Summarized)
		if behind := a.nodesWithoutRules(objects, nodes); len(behind) > 0 {
			return fmt.Errorf("these nodes do not report that they enforce the NodeFirewalls: %s", output.Abbreviate(behind))
		}
		return err
	})
}

// nodesWithoutRules returns the nodes that do not report that they enforce the objects. It also updates a.publicPorts.
func (a *accessCheck) nodesWithoutRules(objects []nodefirewall.NodeFirewall, nodes []cluster.NodeStatus) (behind []string) {
	a.publicPorts = nil
	for _, n := range nodes {
		if n.Object == nil {
			continue
		}
		selected := nodefirewall.Select(objects, n.Object.Labels)
		if n.Report == nil || n.FirewallVersion() != nodefirewall.Version(selected) {
			behind = append(behind, n.Node)
			continue
		}
		mustRestrict := len(nodefirewall.Select(a.unconfirmedFirewalls, n.Object.Labels)) > 0 || nodefirewall.Enforced(selected, nodefirewall.Network{}, n.Report.Audit.Clock).Restricted
		if f := n.Report.NodeFirewall; mustRestrict && (f == nil || f.Management != agentapi.ManagementRestricted) {
			behind = append(behind, n.Node+" (management ports still open)")
		} else if mustRestrict {
			a.publicPorts = append(a.publicPorts, f.PublicManagementPorts...)
		}
	}
	return behind
}

// awaitListedClients waits until each unconfirmed management list has admitted a connection that is not in known. This
// machine's access alone proves nothing about a list, because the machine may be a node, or be allowed by another rule.
func (a *accessCheck) awaitListedClients(ctx context.Context, known []agentapi.HostExposure) error {
	for _, o := range a.unconfirmedFirewalls {
		what := fmt.Sprintf("to a management port of a node that NodeFirewall %s selects, from an address in its management.from that is not a node", o.Name)
		err := a.awaitNewConnection(ctx, known, what, func(agent cluster.Agent, c agentapi.ManagementConnection) bool {
			return o.Management.Admits(c.Client.Addr()) && o.Selects(agent.Object.Labels)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitNewConnection waits until a node has admitted a matching management connection that is not in known. If there
// is none at first, it asks the user for the connection that what describes.
func (a *accessCheck) awaitNewConnection(ctx context.Context, known []agentapi.HostExposure, what string, matches func(cluster.Agent, agentapi.ManagementConnection) bool) error {
	prompt := sync.OnceFunc(func() { fmt.Fprintf(a.out, "Waiting: open a new connection %s.\n", what) })
	return a.poll(ctx, func() error {
		current, _ := a.Exposures(ctx, a.agents) // a node that does not respond has no clients
		for i, agent := range a.agents {
			for _, c := range newConnections(known[i], current[i]) {
				if matches(agent, c) {
					fmt.Fprintf(a.out, "%s accepted a new connection from %s to port %d.\n", agent.Node, c.Client.Addr(), c.Port)
					return nil
				}
			}
		}
		prompt()
		return fmt.Errorf("no node has seen a new connection %s", what)
	})
}

// newConnections returns the management connections in now that are not in before.
func newConnections(before, now agentapi.HostExposure) []agentapi.ManagementConnection {
	return slices.DeleteFunc(slices.Clone(now.ManagementConnections), func(c agentapi.ManagementConnection) bool {
		return slices.Contains(before.ManagementClients, c.Client)
	})
}

// kubeletHeartbeats returns the resource version of each Node's Lease.
func (a *accessCheck) kubeletHeartbeats(ctx context.Context) (map[string]string, error) {
	versions := map[string]string{}
	err := cluster.EachItem(ctx, a.API.CoordinationV1().Leases(corev1.NamespaceNodeLease).List, metav1.ListOptions{}, func(l *coordinationv1.Lease) error {
		versions[l.Name] = l.ResourceVersion
		return nil
	})
	return versions, cluster.RequestError("list", cluster.NewResource(coordinationv1.GroupName, "leases").In(corev1.NamespaceNodeLease), err)
}

// checkKubelets returns an error unless every kubelet has renewed its Lease. Kubelets need their own check, because
// they may reach the API server through a load balancer that the agents and this machine bypass.
func (a *accessCheck) checkKubelets(ctx context.Context, before map[string]string) error {
	now, err := a.kubeletHeartbeats(ctx)
	var silent []string
	for _, agent := range a.agents {
		if now[agent.Node] == before[agent.Node] {
			silent = append(silent, agent.Node)
		}
	}
	if err == nil && len(silent) > 0 {
		return fmt.Errorf("the kubelets of %s have not reached the API server since the rules took effect; if they use a load balancer or NAT, add its address to management.from", output.Abbreviate(silent))
	}
	return err
}
