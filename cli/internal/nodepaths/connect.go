package nodepaths

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/echo"
)

const (
	// connectTimeout leaves time for one retransmission of the SYN. It is short, because every test waits this long for
	// the ports that a firewall drops.
	connectTimeout = 2 * time.Second
	// execTimeout limits the wait for a kubelet that the API server cannot reach.
	execTimeout = 20 * time.Second
)

// Selection limits a test. Its zero value selects all paths.
type Selection struct {
	// Nodes lists the nodes that form the ring, unless it is nil.
	Nodes []string
	// IncludesPath reports whether to test a path, unless it is nil.
	IncludesPath func(Result) bool
}

// Connect tries each selected path once. It leaves out nodes that are unreachable or have no ready agent.
func Connect(ctx context.Context, client *cluster.Client, s Selection) ([]Result, error) {
	agents, err := client.Agents(ctx)
	if err != nil {
		return nil, err
	}
	apiServers, err := client.APIServerAddresses(ctx)
	if err != nil {
		return nil, err
	}
	var nodes []*corev1.Node
	for _, a := range agents {
		if a.Pod != nil && cluster.PodReady(a.Pod) && a.Object != nil && !cluster.NodeUnreachable(a.Object) && (s.Nodes == nil || slices.Contains(s.Nodes, a.Node)) {
			nodes = append(nodes, a.Object)
		}
	}
	results := slices.DeleteFunc(plan(nodes, apiServers), func(r Result) bool { return s.IncludesPath != nil && !s.IncludesPath(r) })
	byClient := map[string][]*Result{}
	for i, r := range results {
		byClient[r.From] = append(byClient[r.From], &results[i])
	}
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, a := range agents {
		if own := byClient[a.Node]; len(own) > 0 {
			group.Go(func() error { return connectFrom(ctx, client, a.Pod, own) })
		}
	}
	return results, group.Wait()
}

// connectFrom runs the client in an agent's pod, and fills in the results. They stay Untested if pods/exec fails.
func connectFrom(ctx context.Context, client *cluster.Client, agent *corev1.Pod, results []*Result) error {
	var requests []echo.Request
	for _, r := range results {
		requests = append(requests, echo.Request{Kind: echo.Connect, Network: "tcp", Address: r.Address.String(), Timeout: connectTimeout, Once: true})
	}
	text, err := json.Marshal(requests)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, execTimeout)
	defer cancel()
	stdin, keepOpen := io.Pipe() // the client stops early if its standard input ends
	defer func() { _ = keepOpen.Close() }()
	var replies bytes.Buffer
	at := cluster.ContainerKey{Namespace: agent.Namespace, Pod: agent.Name, Container: cluster.AgentContainer}
	if err = client.ExecStream(limited, at, []string{"/kith-echo", "ask"}, io.MultiReader(bytes.NewReader(text), stdin), &replies); err == nil {
		err = readReplies(&replies, results)
	}
	for _, r := range results {
		if r.Response == Untested {
			r.Detail = fmt.Sprintf("exec in pod %s failed: %v", agent.Name, err)
		}
	}
	return ctx.Err()
}

func readReplies(replies io.Reader, results []*Result) error {
	lines := json.NewDecoder(replies)
	for range results {
		var reply echo.Reply
		if err := lines.Decode(&reply); err != nil {
			return err
		}
		if reply.Index < 0 || reply.Index >= len(results) {
			return fmt.Errorf("unexpected reply to request %d", reply.Index)
		}
		r := results[reply.Index]
		r.Detail = reply.Error
		switch {
		case reply.Error == "":
			r.Response = Connected
		case reply.Refused:
			r.Response = Refused
		default:
			r.Response = Blocked
		}
	}
	return nil
}
