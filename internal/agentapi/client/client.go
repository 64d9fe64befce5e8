// Package client calls the API of the local node's agent over its Unix socket.
//
// Each function takes the socket's path and a context that limits the wait. Except for Do, it returns the response as
// an agentapi type, or an error that explains why the request failed, and repeats its request for about eight seconds
// if the agent is busy.
//
// Out of scope: reaching the agents of other nodes.
package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/busy"
	"github.com/kithnet/kith/internal/phrase"
)

// maxResponseBytes limits the size of a response. It fits a report of about 10,000 peers.
const maxResponseBytes = 16 << 20

// errBusy is the error for HTTP status 429, which means that the agent did not process the request. The message omits
// the status code. A remote CLI retries when it sees that code, and this client has already retried.
var errBusy = errors.New("the agent is busy")

// Status returns the agent's status report.
func Status(ctx context.Context, socket string) (agentapi.Report, error) {
	var report agentapi.Report
	err := callJSON(ctx, socket, http.MethodGet, agentapi.StatusPath, &report)
	return report, err
}

// CheckWatches makes the agent start a check of its watches of the API server. It does not wait for the result.
func CheckWatches(ctx context.Context, socket string) error {
	return callJSON(ctx, socket, http.MethodPost, agentapi.CheckWatchesPath, &struct{}{})
}

// NodeTrace returns the node's trace of a flow: what the node would do with the connection if it were opened now.
func NodeTrace(ctx context.Context, socket string, f agentapi.Flow) (agentapi.NodeTrace, error) {
	var trace agentapi.NodeTrace
	err := callJSON(ctx, socket, http.MethodGet, agentapi.NodeTracePath+"?"+f.Query().Encode(), &trace)
	return trace, err
}

// Probe makes the agent attempt a real connection from the network namespace of the flow's source.
func Probe(ctx context.Context, socket string, f agentapi.Flow) (agentapi.Probe, error) {
	var probe agentapi.Probe
	err := callJSON(ctx, socket, http.MethodPost, agentapi.ProbePath+"?"+f.Query().Encode(), &probe)
	return probe, err
}

// Inventory returns a dump of the node's kernel and agent state.
func Inventory(ctx context.Context, socket string) (agentapi.Inventory, error) {
	var inventory agentapi.Inventory
	err := callJSON(ctx, socket, http.MethodGet, agentapi.InventoryPath, &inventory)
	return inventory, err
}

// Exposure returns what hosts outside the cluster can connect to on the node.
func Exposure(ctx context.Context, socket string) (agentapi.HostExposure, error) {
	var exposure agentapi.HostExposure
	err := callJSON(ctx, socket, http.MethodGet, agentapi.ExposurePath, &exposure)
	return exposure, err
}

// Rotate starts a WireGuard key rotation in the whole mesh, and returns the requested key generation.
func Rotate(ctx context.Context, socket string) (agentapi.Rotation, error) {
	var rotation agentapi.Rotation
	err := callJSON(ctx, socket, http.MethodPost, agentapi.RotatePath, &rotation)
	return rotation, err
}

// callJSON sends a request to the agent and decodes the JSON response into result.
func callJSON(ctx context.Context, socket, method, path string, result any) error {
	var body []byte
	err := busy.Retry(ctx, func(err error) bool { return errors.Is(err, errBusy) }, func() (err error) {
		body, err = sendRequest(ctx, socket, method, path)
		return err
	})
	if err != nil {
		return fmt.Errorf("request to the agent on this node failed: %w", err)
	}
	if err := json.Unmarshal(body, result); err != nil {
		return fmt.Errorf("decode the agent's response to %s %s: %w", method, path, err)
	}
	return nil
}

// Do sends one request, and returns the response whatever its status. Closing the body closes the connection.
func Do(ctx context.Context, socket, method, path string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://agent"+path, nil)
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	return (&http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}).Do(req)
}

func sendRequest(ctx context.Context, socket, method, path string) ([]byte, error) {
	resp, err := Do(ctx, socket, method, path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return nil, fmt.Errorf("read response: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		line := phrase.FirstLine(string(body))
		if resp.StatusCode == http.StatusTooManyRequests {
			return nil, fmt.Errorf("%w: %s", errBusy, line)
		}
		return nil, fmt.Errorf("%s: %s", resp.Status, line)
	}
	return body, nil
}
