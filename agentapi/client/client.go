// Package client asks the agent of this node, by its socket.
//
// Input: the path of the socket, and a context that bounds the waiting. Output: the agent's answer as agentapi has it, or an
// error that says that the agent does not answer, and why.
//
// Out of scope: the agents of other nodes.
package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/kithnet/kith/agentapi"
)

// maxAnswer bounds what an agent may answer: a report of about 10,000 peers.
const maxAnswer = 16 << 20

// Status returns what the agent says about its node.
func Status(ctx context.Context, socket string) (agentapi.Report, error) {
	var report agentapi.Report
	err := call(ctx, socket, http.MethodGet, agentapi.StatusPath, &report)
	return report, err
}

// Passage returns what the node would do with a flow that begins now.
func Passage(ctx context.Context, socket string, f agentapi.Flow) (agentapi.Passage, error) {
	var passage agentapi.Passage
	err := call(ctx, socket, http.MethodGet, agentapi.PassagePath+"?"+f.Query().Encode(), &passage)
	return passage, err
}

// Probe makes the agent attempt a real connection from the network namespace of the flow's source.
func Probe(ctx context.Context, socket string, f agentapi.Flow) (agentapi.Probe, error) {
	var probe agentapi.Probe
	err := call(ctx, socket, http.MethodPost, agentapi.ProbePath+"?"+f.Query().Encode(), &probe)
	return probe, err
}

// Inventory returns what the node holds.
func Inventory(ctx context.Context, socket string) (agentapi.Inventory, error) {
	var inventory agentapi.Inventory
	err := call(ctx, socket, http.MethodGet, agentapi.InventoryPath, &inventory)
	return inventory, err
}

// Rotate asks the agent for new WireGuard keys in the whole mesh, and returns their generation.
func Rotate(ctx context.Context, socket string) (agentapi.Rotation, error) {
	var rotation agentapi.Rotation
	err := call(ctx, socket, http.MethodPost, agentapi.RotatePath, &rotation)
	return rotation, err
}

// call sends a request to the agent and reads its answer.
func call(ctx context.Context, socket, method, path string, answer any) error {
	body, err := request(ctx, socket, method, path)
	if err != nil {
		return fmt.Errorf("request to the agent on this node failed: %w", err)
	}
	if err := json.Unmarshal(body, answer); err != nil {
		return fmt.Errorf("decode the agent's response to %s %s: %w", method, path, err)
	}
	return nil
}

func request(ctx context.Context, socket, method, path string) ([]byte, error) {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, method, "http://agent"+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return nil, fmt.Errorf("read response: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		line, _, _ := strings.Cut(strings.TrimSpace(string(body)), "\n")
		return nil, fmt.Errorf("%s: %s", resp.Status, line)
	}
	return body, nil
}
