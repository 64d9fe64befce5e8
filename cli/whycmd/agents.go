package whycmd

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/why"
)

// agentClient queries the agents of a cluster. It looks up their DaemonSet only once.
type agentClient struct {
	client *cluster.Client
	locate func() (*appsv1.DaemonSet, error)
}

func newAgentClient(ctx context.Context, client *cluster.Client) agentClient {
	return agentClient{client, sync.OnceValues(func() (*appsv1.DaemonSet, error) { return client.Locate(ctx) })}
}

// runLocalWhy runs `kith why --local` for request.Flow in the agent's container on request.Node, and decodes the output
// into response.
func (a agentClient) runLocalWhy(ctx context.Context, request why.Request, response any, flags ...string) error {
	f, port := request.Flow, "icmp"
	if f.Port != 0 {
		port = fmt.Sprintf("%d/%s", f.Port, identity.Protocol(f.Protocol))
	}
	var extraTime time.Duration
	if slices.Contains(flags, "--probe") {
		extraTime = agentapi.ProbeTimeout
	}
	args := []string{f.Source.String(), "[" + f.Destination.String() + "]:" + port}
	return a.execWhy(ctx, request.Node, extraTime, response, append(args, flags...))
}

// execWhy runs `kith why --local` with args on a node. It extends the request timeout by extraTime.
func (a agentClient) execWhy(ctx context.Context, node string, extraTime time.Duration, response any, args []string) error {
	set, err := a.locate()
	if err != nil {
		return err
	}
	agent, err := a.client.AgentOn(ctx, set, node)
	if err != nil {
		return err
	}
	extended := *a.client
	if extended.Timeout > 0 {
		extended.Timeout += extraTime
	}
	return extended.RunOnAgent(ctx, agent, response, append([]string{"why", "--local", "-o", "json"}, args...)...)
}

// lookUp makes the agent on a node resolve a name. The command in the agent's container calls LocalLookup.
func (a agentClient) lookUp(ctx context.Context, node string, request agentapi.Lookup) (result agentapi.LookupResult, err error) {
	text, err := json.Marshal(request)
	if err == nil {
		err = a.execWhy(ctx, node, agentapi.LookupTimeout, &result, []string{"--lookup", string(text)})
	}
	return result, err
}

// LocalLookup passes a request, which is an agentapi.Lookup in JSON, to this node's agent.
func LocalLookup(ctx context.Context, socket, request string) (agentapi.LookupResult, error) {
	var l agentapi.Lookup
	if err := json.Unmarshal([]byte(request), &l); err != nil {
		return agentapi.LookupResult{}, fmt.Errorf("decode --lookup: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*agentapi.LookupTimeout)
	defer cancel()
	return client.Lookup(ctx, socket, l)
}

// checkPath asks the agents on a connection's planned path, in parallel, how their kernels handle the connection, and
// combines the responses. An agent that does not respond appears in the result with its error.
//
// It also returns the trace as corrected by the responses.
func (a agentClient) checkPath(ctx context.Context, trace why.Trace) (why.Result, why.Trace) {
	responses := a.queryAll(ctx, trace.Requests())
	if len(responses) > 0 {
		if local, isLocal := trace.WithLocalDestination(responses[0]); isLocal {
			trace, responses = local, a.queryAll(ctx, local.Requests())
		} else if observed, differs := trace.WithObservedSource(responses[0]); differs {
			trace, responses = observed, append(responses[:1], a.queryAll(ctx, observed.Requests()[1:])...)
		}
	}
	if request, ok := trace.GatewayRequest(responses); ok {
		responses[0].Gateway = new(a.query(ctx, request))
	}
	return trace.Complete(responses, time.Now()), trace
}

func (a agentClient) queryAll(ctx context.Context, requests []why.Request) []why.Response {
	responses := make([]why.Response, len(requests))
	var group sync.WaitGroup
	for i, request := range requests {
		group.Go(func() { responses[i] = a.query(ctx, request) })
	}
	group.Wait()
	return responses
}

func (a agentClient) query(ctx context.Context, request why.Request) why.Response {
	var report LocalReport
	err := a.runLocalWhy(ctx, request, &report, FlowFlags(request.Flow)...)
	if err != nil {
		return why.Response{Error: err.Error()}
	}
	return why.Response{Report: report.Report, NodeTrace: &report.NodeTrace, Flows: report.Flows}
}

// FlowFlags returns the flags with which `kith why --local` gets the fields of f that its arguments cannot express.
func FlowFlags(f agentapi.Flow) (flags []string) {
	if f.Via.IsValid() {
		flags = []string{"--via", f.Via.String()}
	}
	if f != (agentapi.Flow{Source: f.Source, Destination: f.Destination, Protocol: f.Protocol, Port: f.Port, Via: f.Via}) {
		text, _ := json.Marshal(f) // no field can fail
		flags = append(flags, "--flow", string(text))
	}
	return flags
}

func (a agentClient) probe(ctx context.Context, trace why.Trace) (result agentapi.Probe) {
	request, err := trace.ProbeRequest()
	if err == nil {
		err = a.runLocalWhy(ctx, request, &result, "--probe")
	}
	if err != nil {
		return agentapi.Probe{Outcome: agentapi.ProbeInconclusive, Detail: err.Error()}
	}
	return result
}

// LocalReport is the output of `kith why --local -o json`: the kernel's verdict for a flow, the agent's status report,
// and the latest matching flow records.
type LocalReport struct {
	agentapi.NodeTrace
	Report *agentapi.Report `json:"report,omitempty"`
	Flows  []flow.Record    `json:"flows,omitempty"`
}

// Verdict returns the verdict for the flow, considering only this node.
func (r LocalReport) Verdict() why.Verdict {
	v := why.Passes
	for _, c := range r.Checks {
		if v != why.Blocked && c.Result != agentapi.CheckPassed {
			v = checkVerdict(c)
		}
	}
	if !r.Accepted {
		return why.Blocked
	}
	return v
}

func checkVerdict(c agentapi.Check) why.Verdict {
	switch c.Result {
	case agentapi.CheckPassed:
		return why.Passes
	case agentapi.CheckFailed:
		return why.Blocked
	}
	return why.Unclear
}

// ProbeVerdict converts the outcome of a probe to a verdict.
func ProbeVerdict(p agentapi.Probe) why.Verdict {
	switch p.Outcome {
	case agentapi.ProbeConnected:
		return why.Passes
	case agentapi.ProbeFailed:
		return why.Blocked
	}
	return why.Unclear
}

// recentFlowLimit is the number of recent flow records that are requested from a node.
const recentFlowLimit = 4

// Local queries this node's agent about a flow. Only the kernel's verdict is required: the status report and the flow
// records are omitted if they are unavailable.
func Local(ctx context.Context, socket string, f agentapi.Flow) (local LocalReport, err error) {
	if local.NodeTrace, err = client.NodeTrace(ctx, socket, f); err != nil {
		return local, err
	}
	if report, err := client.Status(ctx, socket); err == nil {
		local.Report = &report
	}
	q := flow.Query{Last: recentFlowLimit, Filter: flow.Filter{
		From: []string{f.Source.String(), local.Source.String()}, To: []string{f.Destination.String()}, Port: f.Port, Protocol: fmt.Sprint(f.Protocol),
	}}
	if slices.ContainsFunc(local.Checks, func(c agentapi.Check) bool {
		return c.Kind == agentapi.CheckNodeFirewall && c.Result == agentapi.CheckFailed
	}) {
		q.Firewall = true
		q.To, q.Port = []string{f.Dialed().Addr().String()}, f.Dialed().Port()
	}
	// Ignore errors, because flow recording may be disabled on this node.
	_ = stream.Read(ctx, socket, q, func(r flow.Record) error { local.Flows = append(local.Flows, r); return nil })
	return local, nil
}
