package trace

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/agentapi/client"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/why"
)

// askAgents asks the agents. One that does not answer is there with the reason.
func askAgents(ctx context.Context, k *cluster.Client, asks []why.Ask) []why.Answer {
	answers := make([]why.Answer, len(asks))
	if len(asks) == 0 {
		return answers
	}
	agents, err := k.Agents(ctx)
	if err != nil {
		for i := range answers {
			answers[i].Error = err.Error()
		}
		return answers
	}
	var group errgroup.Group
	for i, ask := range asks {
		a := cluster.Agent{Node: ask.Node}
		for _, known := range agents {
			if known.Node == ask.Node {
				a = known
			}
		}
		group.Go(func() error { answers[i] = askAgent(ctx, k, a, ask.Flow); return nil })
	}
	_ = group.Wait() // no answer is an answer, too
	return answers
}

// askAgent is what one agent says of its node and of a flow.
func askAgent(ctx context.Context, k *cluster.Client, a cluster.Agent, f agentapi.Flow) why.Answer {
	port := fmt.Sprintf("%d/%s", f.Port, protocolName(f.Protocol))
	if f.Port == 0 {
		port = "icmp"
	}
	var said LocalReport
	err := k.RunOnAgent(ctx, a, &said, "why", "--local", "-o", "json", f.Source.String(), "["+f.Destination.String()+"]:"+port)
	if err != nil {
		return why.Answer{Error: err.Error()}
	}
	return why.Answer{Report: said.Report, Passage: &said.Passage, Flows: said.Flows}
}

// LocalReport is what `kith why --local -o json` prints: what the kernel does, what the agent reports of its node, and the last records
// of such a connection.
type LocalReport struct {
	agentapi.Passage
	Report *agentapi.Report `json:"report,omitempty"`
	Flows  []flow.Record    `json:"flows,omitempty"`
}

// lastOfNode is how many records a node is asked for.
const lastOfNode = 4

// Local asks the agent of this node all that it knows of a flow. Only what the kernel does must be known.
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
	_ = stream.Read(ctx, socket, q, func(r flow.Record) error { said.Flows = append(said.Flows, r); return nil }) // it may record nothing
	return said, nil
}
