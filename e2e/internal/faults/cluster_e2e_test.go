//go:build e2e

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/neighbor"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	// waitTimeout limits waits whose duration no invariant bounds, such as waits for the kubelet. It is long enough for
	// a busy machine.
	waitTimeout  = 4 * time.Minute
	pollInterval = 250 * time.Millisecond
	// cliInterval is the delay between runs of the CLI. Each run is expensive, because it starts a process on every
	// node.
	cliInterval = 2 * time.Second
)

// nodeKind is a node's role in the topology. In a topology with NAT, the nodes that are not behind NAT are hubs, which
// relay traffic for the others.
type nodeKind int

const (
	controlPlane nodeKind = 1 << iota
	publicNode
	behindNAT
	externalHost // not part of the cluster
)

type node struct {
	index                                 int
	name                                  string
	kind                                  nodeKind
	ip, egressIP                          netip.Addr
	gateway                               string
	next                                  *node // the next node in a ring of all nodes
	hostNetwork, trustedPod, untrustedPod *endpoint
	hostFirewalls                         map[neighbor.Program]*neighbor.Neighbor
}

func newNode(index int, name string, kind nodeKind) *node {
	n := &node{index: index, name: name, kind: kind, hostFirewalls: map[neighbor.Program]*neighbor.Neighbor{}}
	n.hostNetwork = &endpoint{node: n, role: roleHost}
	n.trustedPod = &endpoint{node: n, role: roleTrusted}
	n.untrustedPod = &endpoint{node: n, role: roleUntrusted}
	return n
}

func (n *node) endpoint(r endpointRole) *endpoint {
	return map[endpointRole]*endpoint{roleHost: n.hostNetwork, roleTrusted: n.trustedPod, roleUntrusted: n.untrustedPod}[r]
}

func (n *node) netnsPath() string { return "/run/netns/" + n.name }

type pod struct{ name, uid string }

// testCluster is a cluster with Kith, pods, policies and traffic. Its methods return errors instead of failing the
// test, because actions run in their own goroutines.
type testCluster struct {
	ctx       context.Context
	cluster   *fixture.Cluster
	nodes     []*node
	traffic   *trafficGenerator
	sandboxes *sandboxLog
	outside   *endpoint
	sources   *fixture.SourceLog // of the packets that selected pods send to the external host
	// gossipKey is the fingerprint of the current gossip encryption key.
	gossipKey string

	podCount atomic.Int32
	// rebootMu is write-locked while Cluster.PowerCycle replaces a node's process, and read-locked by whileNoReboot.
	rebootMu sync.RWMutex
}

// startUnderTraffic starts a cluster of the given topology, with Kith, the pods, the policies and their traffic.
func startUnderTraffic(t *testing.T, topology topology, plans map[int]faultPlan) *testCluster {
	spec := cluster.Spec{Name: fixture.ClusterName("rnd") + string(topology.name), Nodes: len(topology.nodes), Topology: topology.name, SmallStateDisks: true}
	started := fixture.Up(t, spec, artifacts.Tests)
	started.Must(started.BuildKith(t.Context()))
	// Use a copy of the CLI, in case the checkout is rebuilt during a long run.
	cli := filepath.Join(t.TempDir(), "kith")
	fixture.RunCommand(t, "", nil, "cp", started.CLI.Path, cli)
	started.CLI.Path = cli
	l := &testCluster{ctx: t.Context(), cluster: started, traffic: &trafficGenerator{}}
	t.Cleanup(func() { // registered after the cluster's cleanup, so it runs before the cluster is stopped
		for _, n := range l.nodes {
			l.closeNodeSockets(n)
		}
	})
	var logs []string
	for i, member := range l.cluster.Members {
		if (member.NAT != "") != (topology.nodes[i] == behindNAT) {
			t.Fatalf("%s: got NAT %q, which the plan does not expect", member.Name, member.NAT)
		}
		n := newNode(i, member.Name, topology.nodes[i])
		route, err := l.cluster.ExecOutput(n.name, "ip", "route", "show", "default")
		fixture.Must(t, err)
		n.ip, n.gateway = member.Addresses[0], strings.Fields(route)[2]
		if n.kind&gatewayKinds != 0 {
			n.egressIP = started.SpareAddresses(i)[0]
		}
		l.nodes, logs = append(l.nodes, n), append(logs, filepath.Join(l.cluster.NodeDir(n.name), "log", "containerd.log"))
	}
	for i, n := range l.nodes {
		n.next = l.nodes[(i+1)%len(l.nodes)]
	}
	l.sandboxes = newSandboxLog(logs)
	addFlows(l.traffic, l.nodes)
	addHeldConnections(l.traffic, l.nodes)
	l.configureHostFirewalls(plans)
	fixture.Must(t, l.cluster.InstallKith(l.ctx, "encryptNodes: true", shortestResetDelay, "wireguard: {implementation: "+*wireGuardFlag+"}"))
	l.startEgressGateway(started)
	fixture.Must(t, runUntilError(l.addInboundFlows, l.startEndpoints, l.startTraffic))
	return l
}

func (c *testCluster) startEndpoints() (err error) {
	for _, n := range c.nodes {
		for _, e := range []*endpoint{n.trustedPod, n.untrustedPod} {
			if e.pod, err = c.createPod(n, e.role); err != nil {
				return err
			}
		}
	}
	for _, n := range c.nodes {
		if err := errors.Join(c.prepareHost(n), c.attachPodSockets(n.trustedPod), c.attachPodSockets(n.untrustedPod)); err != nil {
			return err
		}
		// This also verifies that sandboxResultPattern matches this containerd's log format.
		if err := c.await("containerd logs the start", func() error { return c.sandboxes.requireAttempt(n.trustedPod.pod.name) }); err != nil {
			return err
		}
	}
	return nil
}

// startTraffic starts the flows and applies the policies. Before the policies are applied, every flow that they will
// deny must arrive, which shows that the test would notice a leak on that flow.
func (c *testCluster) startTraffic() error {
	go c.traffic.run(c.ctx)
	err := runUntilError(func() error {
		return c.await("all flows arrive without policies", func() error {
			for _, f := range c.traffic.flows {
				if f.verdict == denied && c.traffic.state(f).arrived == 0 {
					return fmt.Errorf("%s does not arrive", f)
				}
			}
			return errors.Join(c.traffic.requireReplies(time.Time{}), c.traffic.requireHeldOpen(allowed), c.traffic.requireHeldOpen(denied))
		})
	}, c.applyStep(renderPolicies(c.nodes)), c.startFirewall)
	if err != nil {
		return err
	}
	return runUntilError(c.awaitDeniedFlowsStop, func() error {
		return c.await("the denied connections are reset", c.traffic.requireDeniedResets)
	}, func() error {
		return c.awaitEvery(cliInterval, "the mesh is healthy and encrypts node traffic", func() error {
			run := c.runStatus()
			if run.exitCode != 0 || !run.decode().All(func(r fixture.AgentStatus) bool { return encryptsNodeTraffic(r, len(c.nodes)-1) }) {
				return fmt.Errorf("exit code %d: %s", run.exitCode, run.problems())
			}
			c.gossipKey = run.decode().Nodes[0].Report.Gossip.Keys[0]
			return c.traffic.requireReplies(time.Time{})
		})
	})
}

// awaitDeniedFlowsStop waits until no packet of a denied flow has arrived for minOutage. From then on, each such packet
// is recorded as a violation.
func (c *testCluster) awaitDeniedFlowsStop() error {
	previous := -1
	return c.awaitEvery(minOutage, "the denied flows stop", func() error {
		arrived := 0
		for _, f := range c.traffic.flows {
			if f.verdict == denied {
				arrived += c.traffic.state(f).arrived
			}
		}
		if arrived != previous {
			previous = arrived
			return errors.New("denied packets still arrive")
		}
		for _, f := range c.traffic.flows {
			if f.verdict == denied {
				c.traffic.resumeDenial(f)
			}
		}
		return nil
	})
}

func (c *testCluster) await(what string, check func() error) error {
	return c.awaitEvery(pollInterval, what, check)
}

func (c *testCluster) awaitEvery(interval time.Duration, what string, check func() error) error {
	poller := fixture.Poller{Timeout: waitTimeout, Interval: interval}
	if err := poller.Until(c.ctx, check); err != nil {
		return fmt.Errorf("waited %s until %s: %w", waitTimeout, what, err)
	}
	return nil
}

// repeatInBackground calls do repeatedly until do fails or stop is called. stop returns do's last error.
func (c *testCluster) repeatInBackground(do func() error) (stop func() error) {
	ctx, cancel := context.WithCancel(c.ctx)
	result := make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && ctx.Err() == nil; time.Sleep(pollInterval) {
			err = do()
		}
		result <- err
	}()
	return func() error { cancel(); return <-result }
}

// retryAPIRequest repeats an idempotent API request until it succeeds, because another action may have made the API
// server unreachable.
func (c *testCluster) retryAPIRequest(request func(context.Context) error) error {
	return c.awaitEvery(time.Second, "the API server accepts a request", func() error {
		ctx, cancel := context.WithTimeout(c.ctx, 15*time.Second)
		defer cancel()
		return request(ctx)
	})
}

func (c *testCluster) kubectlStep(args ...string) func() error {
	return func() error {
		return c.retryAPIRequest(func(ctx context.Context) error { _, err := c.cluster.Kubectl(ctx, args...); return err })
	}
}

func (c *testCluster) applyStep(objects string) func() error {
	return func() error {
		return c.retryAPIRequest(func(ctx context.Context) error { return c.cluster.Apply(ctx, objects) })
	}
}

func (c *testCluster) createPod(n *node, r endpointRole) (pod, error) {
	p := pod{name: fmt.Sprintf("%s-n%d-%d", r, n.index+1, c.podCount.Add(1))}
	err := runUntilError(c.applyStep(fmt.Sprintf(podTemplate, p.name, r, n.name, artifacts.PauseImage)), func() error {
		return c.retryAPIRequest(func(ctx context.Context) (err error) {
			p.uid, err = c.cluster.Kubectl(ctx, "get", "pod", p.name, "-o", "jsonpath={.metadata.uid}")
			return err
		})
	})
	return p, err
}

// deletePod returns a function that deletes a pod without waiting. awaitDeletions waits at the end of the run.
func (c *testCluster) deletePod(p pod) func() error {
	return c.kubectlStep("delete", "--ignore-not-found", "--wait=false", "pod", p.name)
}

// startAndDeletePod waits until a new pod starts on a node.
func (c *testCluster) startAndDeletePod(n *node) error {
	p, err := c.createPod(n, roleIdle)
	if err == nil {
		_, err = c.awaitSandbox(n, p)
	}
	return errors.Join(err, c.deletePod(p)())
}

func (c *testCluster) awaitDeletions() error {
	return c.awaitEvery(time.Second, "the deleted pods are gone", func() error {
		names, err := c.cluster.Kubectl(c.ctx, "get", "pods", "-o", "jsonpath={.items[?(@.metadata.deletionTimestamp)].metadata.name}")
		if names != "" {
			return fmt.Errorf("still terminating: %s", names)
		}
		return err
	})
}

// awaitSandbox waits until a pod's sandbox runs, and returns the path of its network namespace. It looks for the pause
// process, which starts after CNI ADD and has the pod's UID in its cgroup path.
func (c *testCluster) awaitSandbox(n *node, p pod) (namespace string, err error) {
	err = c.await("pod "+p.name+" starts", func() error {
		pids, err := c.processes(n, "pause")
		for _, pid := range pids {
			if cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)); strings.Contains(string(cgroups), p.uid) {
				namespace = fmt.Sprintf("/proc/%d/ns/net", pid)
				return nil
			}
		}
		return errors.Join(errors.New("it has no process"), err)
	})
	return namespace, err
}

// attachPodSockets waits for an endpoint's pod to start, and opens the endpoint's test sockets in the pod's network
// namespace.
func (c *testCluster) attachPodSockets(e *endpoint) error {
	namespace, ip, err := c.awaitPodNetwork(e.node, e.pod)
	if err != nil {
		return err
	}
	return c.traffic.attach(e, namespace, ip)
}

// awaitPodNetwork waits for a pod to start, and returns its network namespace and its IP.
func (c *testCluster) awaitPodNetwork(n *node, p pod) (string, netip.Addr, error) {
	namespace, err := c.awaitSandbox(n, p)
	if err != nil {
		return "", netip.Addr{}, err
	}
	var addresses []net.Addr
	if err := nsenter.Path(namespace, func() (err error) { addresses, err = net.InterfaceAddrs(); return err }); err != nil {
		return "", netip.Addr{}, err
	}
	for _, address := range addresses {
		if ip := netip.MustParsePrefix(address.String()).Addr(); c.cluster.PodCIDRs()[0].Contains(ip) {
			return namespace, ip, nil
		}
	}
	return "", netip.Addr{}, fmt.Errorf("pod %s: got the addresses %s, want one of the pod range", p.name, addresses)
}

// prepareHost opens the host network test sockets on a node that has just booted, adds its egress address, and enables
// strict reverse path filtering on every second node.
func (c *testCluster) prepareHost(n *node) error {
	// Only the node's network namespace exists for certain at this point, so runOnNode might fail.
	return errors.Join(c.traffic.attach(n.hostNetwork, n.netnsPath(), n.ip), nsenter.Path(n.netnsPath(), func() error {
		if n.egressIP.IsValid() {
			if out, err := exec.Command("ip", "address", "add", n.egressIP.String(), "dev", "eth0").CombinedOutput(); err != nil {
				return fmt.Errorf("add the egress address: %w: %s", err, out)
			}
		}
		return os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", fmt.Append(nil, n.index%2), 0)
	}))
}

func (c *testCluster) closeNodeSockets(n *node) {
	for _, e := range []*endpoint{n.hostNetwork, n.trustedPod, n.untrustedPod} {
		c.traffic.detach(e)
	}
}

func (c *testCluster) powerCycle(n *node) error {
	pids, err := c.processes(n, agentProgram)
	if err != nil {
		return err
	}
	// A process or thread that starts during the boot can reuse the agent's PID. An os.Process holds a pidfd instead.
	var agents []*os.Process
	for _, pid := range pids {
		agent, _ := os.FindProcess(pid) // never fails on Linux
		agents = append(agents, agent)
	}
	c.closeNodeSockets(n)
	c.rebootMu.Lock()
	err = c.cluster.PowerCycle(n.name)
	c.rebootMu.Unlock()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(agents, func(p *os.Process) bool { return p.Signal(unix.Signal(0)) == nil }) {
		return errors.New("the agent survived the reboot")
	}
	return c.prepareHost(n)
}

// whileNoReboot runs do while no node is rebooting. Use it for anything that looks up a node's process.
func (c *testCluster) whileNoReboot(do func() error) error {
	c.rebootMu.RLock()
	defer c.rebootMu.RUnlock()
	return do()
}

func (c *testCluster) runOnNode(n *node, script string) error {
	_, err := c.outputOnNode(n, script)
	return err
}

func (c *testCluster) outputOnNode(n *node, script string) (out string, err error) {
	if err = c.whileNoReboot(func() error { out, err = c.cluster.ExecOutput(n.name, "sh", "-ec", script); return err }); err != nil {
		return out, fmt.Errorf("%q on %s: %w", script, n.name, err)
	}
	return out, nil
}

// runInPod runs a script in a pod's network namespace, using the test machine's file system and programs.
func (c *testCluster) runInPod(e *endpoint, script string) (string, error) {
	s := c.traffic.socketsOf(e)
	if s == nil {
		return "", fmt.Errorf("%s is not running", e)
	}
	out, err := exec.CommandContext(c.ctx, "nsenter", "--net="+s.netnsPath, "sh", "-ec", script).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%q in %s: %w: %s", script, e, err, out)
	}
	return string(out), nil
}

// processes returns the PIDs of a program on a node. For the agent, it omits the init container, which runs the same
// program.
func (c *testCluster) processes(n *node, program string) (pids []int, err error) {
	err = c.whileNoReboot(func() error { pids, err = c.cluster.Processes(n.name, program); return err })
	return slices.DeleteFunc(pids, func(pid int) bool {
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return len(args) == 0 || strings.Contains(string(args), "install-cni")
	}), err
}

// signal waits until a program runs on the node, signals its processes, and returns their PIDs.
func (c *testCluster) signal(n *node, program string, signal unix.Signal) (pids []int, err error) {
	err = c.await(program+" can be signaled", func() error {
		if pids, err = c.processes(n, program); len(pids) == 0 {
			return errors.Join(errors.New("it does not run"), err)
		}
		for _, pid := range pids {
			err = errors.Join(err, unix.Kill(pid, signal))
		}
		return err
	})
	return pids, err
}

// awaitProcess waits until a program runs on the node with none of the PIDs in old.
func (c *testCluster) awaitProcess(n *node, program string, old []int) error {
	return c.await(program+" runs", func() error {
		pids, err := c.processes(n, program)
		if len(pids) == 0 || slices.ContainsFunc(pids, func(pid int) bool { return slices.Contains(old, pid) }) {
			return errors.Join(fmt.Errorf("got the processes %d, want others than %d", pids, old), err)
		}
		return nil
	})
}

func requireStopped(pid int) error {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err == nil && !strings.Contains(string(status), "(stopped)") {
		return fmt.Errorf("process %d is not stopped", pid)
	}
	return err
}

func (c *testCluster) requireAgentReady(n *node) error {
	return c.runOnNode(n, "curl --silent --fail --noproxy '*' --max-time 1 http://127.0.0.1:7949/readyz")
}

func (c *testCluster) runStatus() (run statusRun) {
	var err error
	run.from = time.Now()
	run.output, err = c.cluster.KithOutput("status", "-o", "json")
	run.to = time.Now()
	if err != nil {
		run.exitCode = -1
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			run.exitCode = exit.ExitCode()
		}
		if run.output == "" {
			run.output = err.Error()
		}
	}
	return run
}

func (c *testCluster) awaitAgentStatuses(what string, check func(fixture.AgentStatus) bool) error {
	return c.awaitEvery(cliInterval, what, func() error {
		if run := c.runStatus(); !run.decode().All(check) {
			return fmt.Errorf("got %+v", run.decode())
		}
		return nil
	})
}

// encryptsNodeTraffic reports whether an agent encrypts node traffic to exactly the given number of peers.
func encryptsNodeTraffic(r fixture.AgentStatus, peers int) bool {
	for _, p := range r.Peers {
		if p.NodeTrafficEncrypted {
			peers--
		}
	}
	return peers == 0
}

// decode parses the output of kith status. The result has no nodes if the CLI printed an error instead.
func (r statusRun) decode() (s fixture.ClusterStatus) {
	_ = json.Unmarshal([]byte(r.output), &s)
	return s
}

func (r statusRun) problems() string {
	if s := r.decode(); len(s.Nodes) > 0 {
		return fmt.Sprint(s.Problems)
	}
	return strings.TrimSpace(r.output)
}
