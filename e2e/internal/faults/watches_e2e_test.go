//go:build e2e

package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// watchAction builds an action that breaks the target agent's watches, and then tightens a policy on every node. As
// the long fault of a round, it lasts until every node enforces the change, or kith status has had to report it.
func watchAction(breakWatches func(*runningFault) (func() error, error)) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		if err := f.openPortOnEveryNode(); err != nil {
			return nil, err
		}
		repair, err := breakWatches(f)
		if err = errors.Join(err, f.deleteEveryNodePolicy()); err != nil {
			return repair, err
		}
		enforced := make(chan error, 1)
		go func() { enforced <- f.awaitPortClosedOnEveryNode() }()
		f.afterRepair(func() error { return <-enforced })
		if f.step.holdFor < statusLimit {
			return repair, nil
		}
		return func() error {
			err := f.await("the change is enforced or overdue", func() error {
				h, err := f.snapshotHistory()
				if err == nil && len(enforced) == 0 && h.countOverdueChangeChecks() == 0 {
					return errors.New("kith status has not run since the change became overdue")
				}
				return err
			})
			return errors.Join(err, repair())
		}, nil
	}
}

// agentAPIPorts returns the local ports of the target agent's connections to the API server.
func (f *runningFault) agentAPIPorts() (ports []string, err error) {
	err = f.whileNoReboot(func() error { ports, err = f.cluster.AgentAPIPorts(f.target.name); return err })
	return ports, err
}

// filterAPIConnections adds a chain for the target agent's current connections to the API server, and returns their
// ports. The chain's body has %s in place of those ports. New connections are not affected.
func (f *runningFault) filterAPIConnections(body string) (ports []string, err error) {
	err = f.await("the agent is connected to the API server", func() error {
		if ports, err = f.agentAPIPorts(); len(ports) == 0 {
			return errors.Join(errors.New("it has no connection"), err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return ports, f.runOnNode(f.target, "nft 'table inet watches { chain filter { "+fmt.Sprintf(body, strings.Join(ports, ", "))+" }; }'")
}

func (f *runningFault) removeAPIConnectionFilter() error {
	return f.runOnNode(f.target, "nft delete table inet watches")
}

// silenceWatches drops everything that the API server sends on the agent's open connections, as a load balancer does
// that has lost its state. restoreEtcd covers a watch that is silent on a working connection.
func silenceWatches(f *runningFault) (func() error, error) {
	_, err := f.filterAPIConnections("type filter hook input priority 0; tcp sport { 443, 6443 } tcp dport { %s } drop;")
	return f.removeAPIConnectionFilter, err
}

// delayAPIResponses makes everything that the API server sends to the agent ten seconds late.
func delayAPIResponses(f *runningFault) (func() error, error) {
	var proxy *fixture.APIProxy
	err := f.whileNoReboot(func() (err error) { proxy, err = f.cluster.StartAPIProxy(f.ctx, f.target.name); return err })
	if err != nil {
		return nil, err
	}
	proxy.SetDelay(10 * time.Second)
	repair := func() error { return f.whileNoReboot(proxy.Close) }
	return repair, f.await("the agent uses the proxy", func() error { return f.whileNoReboot(proxy.RedirectAgent) })
}

// refuseWatches revokes the agents' permissions for NetworkPolicies. It then resets the target agent's connections,
// because the API server authorizes a watch only when it starts.
func refuseWatches(f *runningFault) (func() error, error) {
	repair := func() error { return f.renameResourceInAgentRole("revoked", "networkpolicies") }
	if err := f.renameResourceInAgentRole("networkpolicies", "revoked"); err != nil {
		return repair, err
	}
	old, err := f.filterAPIConnections("type filter hook output priority -150; tcp dport { 443, 6443 } tcp sport { %s } reject with tcp reset;")
	if err != nil {
		return repair, err
	}
	// The rule resets a connection once the agent acknowledges an event.
	return repair, runUntilError(f.sendWatchEvents, func() error {
		return f.await("the agent's connections are reset", func() error {
			ports, err := f.agentAPIPorts()
			if slices.ContainsFunc(ports, func(port string) bool { return slices.Contains(old, port) }) {
				return fmt.Errorf("got the ports %s, want none of %s", ports, old)
			}
			return err
		})
	}, f.removeAPIConnectionFilter)
}

func (c *testCluster) renameResourceInAgentRole(from, to string) error {
	return c.retryAPIRequest(func(ctx context.Context) error {
		rules, err := c.cluster.Kubectl(ctx, "get", "clusterrole", "kith", "-o", "jsonpath={.rules}")
		if err == nil {
			rules = strings.ReplaceAll(rules, `"`+from+`"`, `"`+to+`"`)
			_, err = c.cluster.Kubectl(ctx, "patch", "clusterrole", "kith", "--type=merge", "-p", `{"rules":`+rules+`}`)
		}
		return err
	})
}

// sendWatchEvents changes an annotation on objects of the kinds that decide verdicts.
func (c *testCluster) sendWatchEvents() error {
	return c.kubectlStep("annotate", "--overwrite", "--all", "namespaces,pods,networkpolicies,clusternetworkpolicies,nodefirewalls,egressgateways",
		fmt.Sprint("touched=", time.Now().UnixNano()))()
}

// restoreEtcd restores a snapshot without a revision bump, which leaves the agents' watches ahead of the API server.
// The restore itself deletes a policy. The same agent processes must enforce that deletion and a new policy, and start
// a pod on every node.
func restoreEtcd(f *runningFault) (func() error, error) {
	before, err := f.agentProcesses()
	if err != nil {
		return nil, err
	}
	f.afterRepair(func() error {
		started := make(chan error, len(f.nodes))
		for _, n := range f.nodes {
			go func() { started <- f.startAndDeletePod(n) }()
		}
		err := runUntilError(f.awaitPortClosedOnEveryNode, f.openPortOnEveryNode)
		for range f.nodes {
			err = errors.Join(err, <-started)
		}
		after, listErr := f.agentProcesses()
		f.updateRecord(func(r *faultRecord) { r.caughtUpAt, r.agentRestarted = time.Now(), !slices.Equal(before, after) })
		return errors.Join(err, listErr)
	})
	f.afterRepair(f.deleteEveryNodePolicy)
	f.afterRepair(f.awaitPortClosedOnEveryNode)
	return nil, runUntilError(f.cluster.SnapshotEtcd, f.sendWatchEvents, f.openPortOnEveryNode, func() error { return f.cluster.RestoreEtcd(f.ctx) })
}

func (c *testCluster) agentProcesses() (all []int, err error) {
	for _, n := range c.nodes {
		pids, listErr := c.processes(n, agentProgram)
		all, err = append(all, pids...), errors.Join(err, listErr)
	}
	return all, err
}

func findLateRestores(h *roundHistory) (violations []string) {
	for _, f := range h.faults {
		if delay := f.caughtUpAt.Sub(f.to); delay > enforcementLimit || f.agentRestarted {
			violations = append(violations, fmt.Sprintf("policies and pod starts worked %.1f s after the API server was ready; an agent restarted: %t", delay.Seconds(), f.agentRestarted))
		}
	}
	return violations
}
