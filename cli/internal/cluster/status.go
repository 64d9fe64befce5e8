package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/internal/agentapi"
)

// NodeStatus holds an agent's report, or the error that prevented reading it.
type NodeStatus struct {
	Node   string           `json:"node"`
	Pod    string           `json:"pod,omitempty"`
	Error  string           `json:"error,omitempty"`
	Report *agentapi.Report `json:"report,omitempty"`
	// NetworkError is copied from Agent.NetworkError. The status output shows it as a problem, not as a field.
	NetworkError string `json:"-"`
	// SandboxFailure is the Event of a waiting pod whose network setup failed outside Kith's plugin, or nil.
	// Only Reports sets it.
	SandboxFailure *corev1.Event `json:"-"`
	// PodMissing means that the node has no agent pod. CreationFailure is then the DaemonSet's last Event about a pod
	// that could not be created, or nil. Only Reports sets these two fields.
	PodMissing      bool          `json:"-"`
	CreationFailure *corev1.Event `json:"-"`
	// Exited means that the agent does not run because a container of its pod has exited.
	Exited bool `json:"-"`
	// ImageMissing means that the agent does not run because its node cannot pull the image.
	ImageMissing bool `json:"-"`
	// Object is copied from Agent.Object, and may be nil.
	Object *corev1.Node `json:"-"`
	// Queried is a time of this process that precedes the report. Only Reports sets it.
	Queried time.Time `json:"-"`

	// Published is true if pods/exec did not reach the agent, and Report is the summary that the agent published in its
	// Lease in response to this query. ExecError is then why exec was not used.
	Published bool   `json:"published,omitempty"`
	ExecError string `json:"execError,omitempty"`
	// LastPublished is what the running agent last published, if Report is nil because the user may read the agent's
	// Lease but not request an update. It may be outdated.
	LastPublished *agentapi.Report `json:"lastPublished,omitempty"`
}

// Ready reports whether the agent responded and is ready.
func (n NodeStatus) Ready() bool { return n.Report != nil && n.Report.Ready }

// ReportDetail selects between full reports, which list every peer, and summaries.
type ReportDetail int

const (
	// Full selects complete reports, whose total size grows with the square of the number of nodes.
	Full ReportDetail = iota
	// Summarized selects reports reduced by agentapi.Report.Summarize.
	Summarized
	// Automatic is Full for up to MaxFullReports agents, and Summarized for more.
	Automatic
)

// MaxFullReports is the largest number of agents for which Automatic selects full reports.
const MaxFullReports = 32

// QueryPause returns how long a command that polls must pause after it has queried the given number of agents. Each
// query is a pods/exec through the API server.
func QueryPause(agents int) time.Duration { return time.Duration(agents) * 20 * time.Millisecond }

// ExecReports is like Reports, but uses only pods/exec, and omits a named node that does not run Kith. A node that does
// not respond is included, with its Error set.
func (c *Client) ExecReports(ctx context.Context, detail ReportDetail, only ...string) ([]NodeStatus, error) {
	agents, err := c.Agents(ctx)
	if err != nil {
		return nil, err
	}
	return collectReports(ctx, c, agentsOn(agents, only), detail), nil
}

// agentsOn returns the agents of the named nodes, or all agents if no node is named.
func agentsOn(agents []Agent, only []string) []Agent {
	if len(only) == 0 {
		return agents
	}
	return slices.DeleteFunc(agents, func(a Agent) bool { return !slices.Contains(only, a.Node) })
}

// Reports queries the agents of the named nodes, or of all nodes if none is named. An agent that pods/exec does not
// reach is asked to publish its summary instead (see NodeStatus.Published). Every Report was made during this call.
func (c *Client) Reports(ctx context.Context, detail ReportDetail, only ...string) ([]NodeStatus, error) {
	agents, err := c.Agents(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range only {
		if !slices.ContainsFunc(agents, func(a Agent) bool { return a.Node == name }) {
			return nil, fmt.Errorf("node %s does not exist or does not run Kith", name)
		}
	}
	agents = agentsOn(agents, only)
	detail = detail.forAgents(len(agents))
	nodes := queryEach(agents, func(a Agent) NodeStatus {
		queried := time.Now()
		n := queryWithFallback(ctx, c, a, detail)
		n.Queried = queried
		return n
	})
	c.addSandboxFailures(ctx, nodes)
	c.addCreationFailures(ctx, nodes)
	return nodes, nil
}

// forAgents returns Summarized instead of Automatic if there are too many agents for full reports.
func (d ReportDetail) forAgents(count int) ReportDetail {
	if d == Automatic && count > MaxFullReports {
		return Summarized
	}
	return d
}

// AgentStatus runs `kith status --local` in the agent's container.
func (c *Client) AgentStatus(ctx context.Context, a Agent) NodeStatus {
	return queryAgent(ctx, c, a, Full)
}

// agentRunner runs the kith CLI in an agent's container. Client implements it.
type agentRunner interface {
	RunOnAgent(ctx context.Context, a Agent, response any, args ...string) error
}

func collectReports(ctx context.Context, r agentRunner, agents []Agent, detail ReportDetail) []NodeStatus {
	return queryEach(agents, func(a Agent) NodeStatus { return queryAgent(ctx, r, a, detail.forAgents(len(agents))) })
}

func queryEach(agents []Agent, query func(Agent) NodeStatus) []NodeStatus {
	nodes := make([]NodeStatus, len(agents))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for i, a := range agents {
		group.Go(func() error { nodes[i] = query(a); return nil })
	}
	_ = group.Wait() // always nil: each node's error is stored in its NodeStatus
	return nodes
}

func queryAgent(ctx context.Context, r agentRunner, a Agent, detail ReportDetail) NodeStatus {
	n, report := NodeStatus{Node: a.Node, NetworkError: a.NetworkError, Object: a.Object}, agentapi.Report{}
	if a.Pod != nil {
		n.Pod = a.Pod.Name
		_, n.Exited = notRunning(a.Pod)
		n.ImageMissing = LacksImage(a.Pod)
	}
	args := []string{"status", "--local", "-o", "json"}
	if detail == Summarized {
		args = append(args, "--summary")
	}
	if err := r.RunOnAgent(ctx, a, &report, args...); err != nil {
		n.Error = err.Error()
		return n
	}
	n.Report = &report
	return n
}
