package testcmd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/nodefirewall"
)

const (
	// maxPortsPerNode limits the listening ports of a node that the check connects to.
	maxPortsPerNode = 8
	// deniedTimeout is how long a connection to a port that should be closed may take.
	deniedTimeout = 2 * time.Second
)

// checkFirewalls verifies that each selected node has the current rules and restrictions, and that no listening port
// accepts a connection from this machine that the rules deny.
func checkFirewalls(ctx context.Context, client *cluster.Client, nodes []string, r *connectivity.Result) error {
	objects, err := client.ListNodeFirewalls(ctx)
	if err != nil || len(objects) == 0 {
		return cmp.Or(err, errNoObjects)
	}
	reports, err := client.ExecReports(ctx, cluster.Automatic, nodes...)
	if err != nil {
		return err
	}
	var agents []cluster.Agent
	all, err := client.Agents(ctx)
	for _, n := range reports {
		i := slices.IndexFunc(all, func(a cluster.Agent) bool { return a.Node == n.Node })
		if n.Object == nil || i < 0 {
			continue
		}
		selected := nodefirewall.Select(objects, n.Object.Labels)
		if problem := firewallProblem(n, selected); problem != "" {
			r.Failures = append(r.Failures, connectivity.Failure{To: n.Node, Observed: problem})
		} else if len(nodefirewall.Enforced(selected, nodefirewall.Network{}, time.Now()).Firewalls) > 0 {
			agents = append(agents, all[i])
		}
	}
	if len(agents) == 0 {
		r.Outcome, r.Summary = connectivity.NotRun, "none is enforced on the tested nodes"
		return err
	}
	tried, accepted := connectToListeners(ctx, client, agents, r)
	r.Summary = fmt.Sprintf("current on %s; of %s, this machine reaches %s", phrase.Count(len(agents), "node"), phrase.Count(tried, "listening port"), cmp.Or(output.Abbreviate(accepted), "none"))
	return err
}

// firewallProblem returns how a node's firewall differs from the objects that select it, or "".
func firewallProblem(n cluster.NodeStatus, selected []nodefirewall.NodeFirewall) string {
	f := nodefirewall.Enforced(selected, nodefirewall.Network{}, time.Now())
	switch i := slices.IndexFunc(f.Firewalls, nodefirewall.NodeFirewall.AwaitsConfirmation); {
	case n.FirewallVersion() != nodefirewall.Version(selected):
		return "the node does not report the rules of the current NodeFirewalls"
	case i >= 0:
		return fmt.Sprintf("the management list of %s is not confirmed, so %s", f.Firewalls[i].Name, f.Firewalls[i].UnconfirmedEffect())
	case f.Restricted && n.Report.NodeFirewall.Management != agentapi.ManagementRestricted:
		return "the management ports are open to all"
	}
	return ""
}

// connectToListeners connects to the nodes' TCP listeners, and adds a failure for each connection that a node accepted
// against its rules. The node evaluates the open connections, because only it knows this machine's address after NAT.
func connectToListeners(ctx context.Context, client *cluster.Client, agents []cluster.Agent, r *connectivity.Result) (tried int, accepted []string) {
	before, failed := client.Exposures(ctx, agents)
	var mu sync.Mutex
	var dials errgroup.Group
	dials.SetLimit(4 * cluster.Concurrency)
	open := map[netip.AddrPort]net.Conn{}
	for i, a := range agents {
		for _, endpoint := range listeningEndpoints(a, before[i]) {
			tried++
			dials.Go(func() error {
				conn, err := (&net.Dialer{Timeout: deniedTimeout}).DialContext(ctx, "tcp", endpoint.String())
				if mu.Lock(); err == nil {
					open[endpoint] = conn
				}
				mu.Unlock()
				return nil
			})
		}
	}
	_ = dials.Wait() // the results are in open
	after, failedAfter := client.Exposures(ctx, agents)
	for endpoint, conn := range open {
		_ = conn.Close()
		accepted = append(accepted, endpoint.String())
	}
	for i, a := range agents {
		if err := cmp.Or(failed[i], failedAfter[i]); err != nil {
			r.Failures = append(r.Failures, connectivity.Failure{To: a.Node, Observed: err.Error()})
		}
		for _, c := range after[i].DeniedConnections {
			if !slices.ContainsFunc(before[i].DeniedConnections, func(known agentapi.DeniedConnection) bool { return known.Client == c.Client }) {
				r.Failures = append(r.Failures, connectivity.Failure{From: c.Client.Addr().String(), To: a.Node, Address: c.Dialed.String(), Observed: "accepted, although the rules deny it"})
			}
		}
	}
	slices.Sort(accepted)
	return tried, accepted
}

// listeningEndpoints returns a node's first addresses with the TCP ports on which it listens there.
func listeningEndpoints(a cluster.Agent, e agentapi.HostExposure) (all []netip.AddrPort) {
	for _, l := range e.Listeners {
		for _, address := range a.Object.Status.Addresses {
			addr, _ := netip.ParseAddr(address.Address)
			endpoint, listensOn := netip.AddrPortFrom(addr, l.Address.Port()), l.Address.Addr()
			serves := listensOn == addr || listensOn.IsUnspecified() && (listensOn.Is6() || addr.Is4())
			if l.Protocol == "TCP" && addr.IsGlobalUnicast() && serves && len(all) < maxPortsPerNode && !slices.Contains(all, endpoint) {
				all = append(all, endpoint)
			}
		}
	}
	return all
}
