package trace

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/util/remotecommand"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy/why"
)

// agentThatFailsOnce returns a client for an agent on the node n1. The first command in its container fails with
// stderr, and later ones print an empty JSON object.
func agentThatFailsOnce(t *testing.T, stderr string) agentClient {
	var commands atomic.Int64
	exec := websocket.Server{Handler: func(c *websocket.Conn) {
		defer func() { _ = c.Close() }()
		send := func(stream byte, text string) { _ = websocket.Message.Send(c, append([]byte{stream}, text...)) }
		if commands.Add(1) == 1 {
			send(remotecommand.StreamStdErr, stderr)
			send(remotecommand.StreamErr, `{"status": "Failure"}`)
		} else {
			send(remotecommand.StreamStdOut, `{}`)
			send(remotecommand.StreamErr, `{"status": "Success"}`)
		}
	}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/exec") {
			exec.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(`{"items": [{"metadata": {"name": "kith-1"}, "spec": {"nodeName": "n1"},
			"status": {"containerStatuses": [{"name": "` + cluster.AgentContainer + `", "state": {"running": {}}}]}}]}`))
	}))
	t.Cleanup(server.Close)
	k, err := cluster.New(&rest.Config{Host: server.URL, QPS: -1}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	k.Namespace = "kith-system"
	return agentClient{k, func() (*appsv1.DaemonSet, error) { return &appsv1.DaemonSet{}, nil }}
}

func TestQueryRetriesOnlyABusyAgentWhoseOwnCLIDoesNot(t *testing.T) {
	const refusal = "8 requests are already in progress: try again"
	for stderr, wantRetry := range map[string]bool{
		"kith: the agent on this node does not answer: 429 Too Many Requests: " + refusal:     true,
		"kith: request to the agent on this node failed: 429 Too Many Requests: " + refusal:   true,
		"kith: request to the agent on this node failed: the agent is busy: " + refusal:       false,
		"kith: request to the agent on this node failed: 500 Internal Server Error: no table": false,
	} {
		answer := agentThatFailsOnce(t, stderr).query(t.Context(), why.Ask{Node: "n1"})
		if retried := answer.Passage != nil; retried != wantRetry || !retried && !strings.Contains(answer.Error, stderr) {
			t.Errorf("%s: got the error %q, want a retry: %t", stderr, answer.Error, wantRetry)
		}
	}
}
