package connectivity

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	networkingclient "k8s.io/client-go/kubernetes/typed/networking/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/echo"
)

// Cluster holds the clients and callbacks through which a test accesses a cluster.
type Cluster struct {
	Core       coreclient.CoreV1Interface
	Networking networkingclient.NetworkingV1Interface
	// RunClient runs the kith-echo client in a pod, with the given standard input and output.
	RunClient func(ctx context.Context, namespace, pod string, requests io.Reader, replies io.Writer) error
	// Agents returns the status report of every agent. If Reports is set, only the node names are needed.
	Agents func(context.Context) ([]Agent, error)
	// Reports returns the status reports of the given nodes' agents. If it is nil, the reports come from Agents.
	Reports func(ctx context.Context, nodes []string) ([]Agent, error)
	// ExplainFailure returns a one-line explanation of what blocks a connection, as `kith why` does, or "" if it finds
	// no cause.
	ExplainFailure func(ctx context.Context, from, to string) string
	// CheckNodePaths runs the Nodes check, which connects the given nodes to each other. If it is nil, the check is
	// omitted.
	CheckNodePaths func(ctx context.Context, nodes []string) (Result, error)
	// CheckObjects runs the check Firewalls or Gateways on the given nodes. It returns no result if the cluster has no
	// such object. If it is nil, both checks are omitted.
	CheckObjects func(ctx context.Context, check string, nodes []string) ([]Result, error)
}

// reportsOf returns the status reports of at least the given nodes.
func (c Cluster) reportsOf(ctx context.Context, nodes []string) ([]Agent, error) {
	if c.Reports == nil {
		return c.Agents(ctx)
	}
	return c.Reports(ctx, nodes)
}

// Agent holds the status report of a node's agent, or the error that prevented reading it.
type Agent struct {
	Node   string
	Error  string
	Report *agentapi.Report
}

// Options select the nodes and checks of a test, and the image of its pods.
type Options struct {
	// Nodes are names or patterns of the nodes to test. If it is empty, up to 50 nodes are tested.
	Nodes []string
	// Only lists the checks to run. If it is empty, all checks run.
	Only          []string
	ExternalHosts []string
	Timeout       time.Duration
	// Image is the container image with kith-echo. PullSecrets name its image pull Secrets, which are in PullNamespace.
	Image         string
	PullSecrets   []string
	PullNamespace string
	// OnProgress receives progress messages, and OnResult receives each result as soon as it is known.
	OnProgress func(string)
	OnResult   func(Result)
}

// selectsAny reports whether at least one of the given checks is to be run.
func (o Options) selectsAny(checks ...string) bool {
	return len(o.Only) == 0 || slices.ContainsFunc(checks, func(c string) bool { return slices.Contains(o.Only, c) })
}

// Test is a connectivity test whose pods have been created.
type Test struct {
	cluster      Cluster
	options      Options
	topology     topology
	agentsBefore []Agent
	results      []Result

	uid           types.UID // UID of the test namespace
	stopHeartbeat func()    // stops updating the namespace's heartbeat annotation
}

// Run runs the selected checks. It returns an error only if they could not be run.
func (t *Test) Run(ctx context.Context) (Report, error) {
	start := time.Now()
	if err := t.runAll(ctx); err != nil {
		return Report{}, err
	}
	r := Report{Nodes: t.topology.nodeNames(), Started: start, Duration: time.Since(start), Results: t.results}
	r.Passed = r.Count(Failed) == 0 && r.Count(Passed) > 0
	return r, ctx.Err()
}

func (t *Test) runAll(ctx context.Context) error {
	var first, others []check
	for _, c := range basicChecks(t.topology) {
		switch {
		case c.Name == Start:
			first = append(first, c)
		// Skip checks that are not selected. The MTU check also runs if Tunnel is selected, which measures its traffic.
		case !t.options.selectsAny(c.Name) && (c.Name != MTU || !t.options.selectsAny(Tunnel)):
		case c.Name == Pods:
			first = append(first, c)
		default:
			others = append(others, c)
		}
	}
	t.runChecks(ctx, first)
	if t.noPodConnectivity() {
		t.addResult(Result{Check: Pods, Title: "all other checks", Outcome: NotRun, Summary: "no pod-to-pod connectivity"})
		return nil
	}
	t.runChecks(ctx, others)
	if t.options.selectsAny(Nodes) && t.cluster.CheckNodePaths != nil {
		r, err := t.cluster.CheckNodePaths(ctx, t.topology.nodeNames())
		if err != nil {
			return err
		}
		t.addResult(r)
	}
	if err := t.runObjectChecks(ctx); err != nil {
		return err
	}
	if t.options.selectsAny(Tunnel) {
		after, err := t.cluster.reportsOf(ctx, t.topology.nodeNames())
		if err != nil {
			return err
		}
		sent := int64(largeTransferBytes)
		if slices.ContainsFunc(t.results, func(r Result) bool { return r.Check == MTU && r.Outcome == Failed }) {
			sent = 0 // the large transfers failed, which the MTU check reports, so require no minimum byte count
		}
		t.addResult(checkTunnel(t.agentsBefore, after, t.topology.nodeNames(), sent))
		if len(t.topology.Nodes) > 1 {
			t.addResult(checkPodsToNodes(after, t.topology.nodeNames(), t.topology.haveSameFamilies))
		}
		if r, applies := checkNodeTraffic(after, t.topology.nodeNames()); applies {
			t.addResult(r)
		}
	}
	if t.options.selectsAny(Throughput) {
		t.measureThroughput(ctx)
	}
	if t.options.selectsAny(Policy) {
		return t.runPolicyChecks(ctx)
	}
	return nil
}

// noPodConnectivity reports whether every pod-to-pod connection has failed. The other checks are then skipped, because
// they would all fail for the same cause.
func (t *Test) noPodConnectivity() bool {
	fails := 0
	for _, r := range t.results {
		if r.Check == Pods && r.Outcome == Passed || r.Outcome == Failed && len(r.Failures) < r.connections {
			return false
		}
		if r.Check == Pods && r.Outcome == Failed {
			fails++
		}
	}
	return fails > 0
}

func (t topology) nodeNames() []string {
	var all []string
	for _, n := range t.Nodes {
		all = append(all, n.Name)
	}
	return all
}

func (t *Test) addResult(r Result) {
	t.results = append(t.results, r)
	t.options.OnResult(r)
}

// runChecks tests all connections of the given checks concurrently, and reports the results.
func (t *Test) runChecks(ctx context.Context, checks []check) {
	var connections []connection
	for _, c := range checks {
		connections = append(connections, c.Connections...)
	}
	replies := make([]echo.Reply, len(connections))
	limited, cancel := context.WithTimeout(ctx, t.topology.Timeout+execTimeout)
	defer cancel()
	t.sendRequests(limited, connections, func(index int, r echo.Reply) { replies[index] = r })
	each := make([][]echo.Reply, len(checks))
	for i, c := range checks {
		each[i], replies = replies[:len(c.Connections)], replies[len(c.Connections):]
	}
	t.reportChecks(ctx, checks, each)
}

// reportChecks evaluates and reports the checks. It stops if ctx is done, because an interruption causes missing
// replies that are not failures.
func (t *Test) reportChecks(ctx context.Context, checks []check, replies [][]echo.Reply) {
	for i, c := range checks {
		if ctx.Err() != nil {
			return
		}
		r, first := evaluateCheck(c, replies[i])
		// `kith why` traces a new connection, so it cannot explain the failure of one that was established before the
		// policy (echo.HoldOpen).
		if r.Outcome == Failed && first.Request.Kind != echo.HoldOpen {
			r.Explanation = t.cluster.ExplainFailure(ctx, t.topology.Namespace+"/"+first.Pod, first.Target)
		}
		t.addResult(r)
	}
}

// sendRequests runs the client in every pod concurrently, and calls onReply for each reply, one call at a time. It
// returns when all clients have exited.
func (t *Test) sendRequests(ctx context.Context, connections []connection, onReply func(index int, r echo.Reply)) {
	byPod := map[string][]int{}
	for i, conn := range connections {
		byPod[conn.Pod] = append(byPod[conn.Pod], i)
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	for pod, indexes := range byPod {
		all.Go(func() {
			replied := make([]bool, len(indexes))
			deliver := func(r echo.Reply) {
				mu.Lock()
				defer mu.Unlock()
				replied[r.Index] = true
				onReply(indexes[r.Index], r)
			}
			requests := make([]echo.Request, len(indexes))
			for i, index := range indexes {
				requests[i] = connections[index].Request
			}
			err := t.runEchoClient(ctx, pod, requests, deliver)
			for i := range indexes {
				if !replied[i] {
					deliver(echo.Reply{Index: i, Unresponsive: true, Error: fmt.Sprintf("exec in pod %s failed: %v", pod, err)})
				}
			}
		})
	}
	all.Wait()
}

const (
	// execTimeout is the time allowed for pods/exec in addition to the requests' own timeout. Without this limit, the
	// test would wait forever for a node that goes down.
	execTimeout = 30 * time.Second
	// clientExitGrace is how long a client has to exit after its input is closed, before its stream is canceled.
	clientExitGrace = 5 * time.Second
)

// runEchoClient runs the kith-echo client in one pod, and calls onReply for each reply.
func (t *Test) runEchoClient(ctx context.Context, pod string, requests []echo.Request, onReply func(echo.Reply)) error {
	text, err := json.Marshal(requests)
	if err != nil {
		return err
	}
	from, to := io.Pipe()
	stdin, release := io.Pipe() // the client exits when its standard input is closed
	defer func() { _ = release.Close() }()
	defer context.AfterFunc(ctx, func() { _ = release.Close() })()
	running, kill := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, func() { time.AfterFunc(clientExitGrace, kill) })()
	go func() {
		defer kill()
		err := t.cluster.RunClient(running, t.topology.Namespace, pod, io.MultiReader(bytes.NewReader(text), stdin), to)
		to.CloseWithError(err)
	}()
	defer func() { _ = from.Close() }()
	for lines := json.NewDecoder(from); ; {
		var r echo.Reply
		if err := lines.Decode(&r); err != nil {
			return err
		}
		if r.Index < 0 || r.Index >= len(requests) {
			return errors.New("unexpected reply from the test pod")
		}
		onReply(r)
	}
}

// measureThroughput measures one connection between two nodes. The result is informational.
func (t *Test) measureThroughput(ctx context.Context) {
	c := throughputCheck(t.topology)
	limited, cancel := context.WithTimeout(ctx, t.topology.Timeout+execTimeout)
	defer cancel()
	t.sendRequests(limited, c.Connections, func(index int, r echo.Reply) {
		conn := c.Connections[index]
		result := Result{Check: c.Name, Title: c.Title, Outcome: Measured, Summary: fmt.Sprintf("%s → %s: %s", conn.To, conn.From, formatRate(r))}
		if r.Error != "" {
			result.Outcome = NotRun
			result.Summary = r.Error
		}
		t.addResult(result)
	})
}

func formatRate(r echo.Reply) string {
	return fmt.Sprintf("%.0f Mbit/s", float64(r.Bytes)*8/1e6/r.Duration.Seconds())
}

func (t *Test) runObjectChecks(ctx context.Context) error {
	for _, check := range []string{Firewalls, Gateways} {
		if !t.options.selectsAny(check) || t.cluster.CheckObjects == nil {
			continue
		}
		results, err := t.cluster.CheckObjects(ctx, check, t.topology.nodeNames())
		if err != nil {
			return err
		}
		for _, r := range results {
			t.addResult(r)
		}
	}
	return nil
}
