package trace

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/agentapi/client"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/why"
)

// agentClient queries the agents of a cluster. It looks up their DaemonSet only once.
type agents struct {
	client *cluster.Client
	locate func() (*appsv1.DaemonSet, error)
}

func newAgents(ctx context.Context, k *cluster.Client) agents {
	return agents{k, sync.OnceValues(func() (*appsv1.DaemonSet, error) { return k.Locate(ctx) })}
}

// runLocalWhy runs `kith why --local` on the node that ask names, and decodes its output into response.
func (a agents) run(ctx context.Context, ask why.Ask, response any, flags ...string) error {
	set, err := a.locate()
	if err != nil {
		return err
	}
	agent, err := a.client.AgentOn(ctx, set, ask.Node)
	if err != nil {
		return err
	}
	f, port := ask.Flow, "icmp"
	if f.Port != 0 {
		port = fmt.Sprintf("%d/%s", f.Port, identity.Protocol(f.Protocol))
	}
	patient := *a.client
	if patient.Timeout > 0 && slices.Contains(flags, "--probe") {
		patient.Timeout += agentapi.ProbeTimeout
	}
	args := []string{"why", "--local", "-o", "json", f.Source.String(), "[" + f.Destination.String() + "]:" + port}
	return patient.RunOnAgent(ctx, agent, response, append(args, flags...)...)
}

// checkPath queries all agents on a connection's path in parallel. An agent that does not respond appears in the result
// with its error.
func (a agents) follow(ctx context.Context, j why.Journey) why.Result {
	asks := j.Asks()
	answers := make([]why.Answer, len(asks))
	var group sync.WaitGroup
	for i, ask := range asks {
		group.Go(func() { answers[i] = a.query(ctx, ask) })
	}
	group.Wait()
	return j.Arrive(answers, time.Now())
}

func (a agents) query(ctx context.Context, ask why.Ask) why.Answer {
	var flags []string
	if ask.Flow.Via.IsValid() {
		flags = []string{"--via", ask.Flow.Via.String()}
	}
	var report LocalReport
	err := a.run(ctx, ask, &report, flags...)
	if cluster.UnknownFlag(err) {
		err = a.run(ctx, ask, &report)
	}
	if err != nil {
		return why.Answer{Error: err.Error()}
	}
	return why.Answer{Report: report.Report, Passage: &report.Passage, Flows: report.Flows}
}

func (a agents) probe(ctx context.Context, j why.Journey) (result agentapi.Probe) {
	ask, err := j.ProbeRequest()
	if err == nil {
		err = a.run(ctx, ask, &result, "--probe")
	}
	if cluster.UnknownFlag(err) {
		err = fmt.Errorf("the agent on %s is too old for --probe; upgrade Kith", ask.Node)
	}
	if err != nil {
		return agentapi.Probe{Outcome: agentapi.ProbeInconclusive, Detail: err.Error()}
	}
	return result
}

// LocalReport is the output of `kith why --local -o json`: the kernel's verdict for a flow, the agent's status report,
// and the latest matching flow records.
type LocalReport struct {
	agentapi.Passage
	Report *agentapi.Report `json:"report,omitempty"`
	Flows  []flow.Record    `json:"flows,omitempty"`
}

// Verdict returns the verdict for the flow, considering only this node.
func (r LocalReport) Verdict() why.Verdict {
	v := why.Passes
	for _, c := range r.Checks {
		if v != why.Stops && c.Result != agentapi.CheckPassed {
			v = checkVerdict(c)
		}
	}
	if !r.Passes {
		return why.Stops
	}
	return v
}

func checkVerdict(c agentapi.Check) why.Verdict {
	switch c.Result {
	case agentapi.CheckPassed:
		return why.Passes
	case agentapi.CheckFailed:
		return why.Stops
	}
	return why.Unclear
}

// ProbeVerdict converts the outcome of a probe to a verdict.
func ProbeVerdict(p agentapi.Probe) why.Verdict {
	switch p.Outcome {
	case agentapi.ProbeConnected:
		return why.Passes
	case agentapi.ProbeFailed:
		return why.Stops
	}
	return why.Unclear
}

// recentFlowLimit is the number of recent flow records that are requested from a node.
const lastOfNode = 4

// Local queries this node's agent about a flow. Only the kernel's verdict is required: the status report and the flow
// records are omitted if they are unavailable.
func Local(ctx context.Context, socket string, f agentapi.Flow) (said LocalReport, err error) {
	if said.Passage, err = client.Passage(ctx, socket, f); err != nil {
		return said, err
	}
	if report, err := client.Status(ctx, socket); err == nil {
		said.Report = &report
	}
	q := flow.Query{Last: lastOfNode, Filter: flow.Filter{
		From: []string{f.Source.String(), said.Source.String()}, To: []string{f.Destination.String()}, Port: f.Port, Protocol: fmt.Sprint(f.Protocol),
	}}
	// flow recording may be disabled
	_ = stream.Read(ctx, socket, q, func(r flow.Record) error { said.Flows = append(said.Flows, r); return nil })
	return said, nil
}
