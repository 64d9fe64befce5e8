package why

import (
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/why/guards"
)

func (response Response) dropByGuard(cause compile.DropCause) {
	response.NodeTrace.Accepted, response.NodeTrace.GuardCause = false, string(cause)
}

func TestDropByAGuardHasAReasonAndARemedyButNoAlarm(t *testing.T) {
	for _, to := range []string{"api-0:8080", "api-1:8080"} { // on another node, and on the same
		trace := mustPlan(t, shopCluster(), "deploy/web", to)
		for _, cause := range compile.DropCauses() {
			for i := range trace.Requests() {
				responses, want := healthyResponses(trace), guards.Explain(cause)
				responses[i].dropByGuard(cause)
				r := trace.Complete(responses, time.Time{})
				text := resultText(r)
				if r.Verdict != Blocked || !strings.Contains(r.Cause, want.Reason) || !strings.Contains(text, want.Remedy) || strings.Contains(text, "DIFFERS") {
					t.Errorf("%s in answer %d: want a stop with %q and no alarm, got:\n%s", cause, i, want, text)
				}
			}
		}
	}
}

func TestIPInThePodRangeIsNotOutsideTheCluster(t *testing.T) {
	trace := mustPlan(t, shopCluster(), "deploy/web", "10.244.9.9:80")
	for _, cause := range []compile.DropCause{compile.NodeDeleted, compile.NodeUnknown} {
		responses := healthyResponses(trace)
		responses[0].dropByGuard(cause)
		if r := trace.Complete(responses, time.Time{}); r.Encryption != "" || strings.Contains(resultText(r), "outside the cluster") {
			t.Errorf("%s: got the encryption %q and:\n%s", cause, r.Encryption, resultText(r))
		}
	}
}

func TestPodOfADeletedNodeHasNoTunnel(t *testing.T) {
	snap := clusterWithoutPolicies()
	snap.Cluster.Nodes = snap.Cluster.Nodes[1:]
	for _, to := range []string{"api-0:8080", "node/n-2:10250"} {
		trace := mustPlan(t, snap, "deploy/web", to)
		if r := trace.Complete(healthyResponses(trace), time.Time{}); r.Verdict != Blocked || !strings.Contains(r.Cause, "the Node n-1 was deleted") {
			t.Error(resultText(r))
		}
	}
	trace := mustPlan(t, snap, "10.244.9.9", "api-0:8080")
	responses := healthyResponses(trace)
	responses[0].dropByGuard(compile.CleartextIn)
	if r := trace.Complete(responses, time.Time{}); r.Verdict != Blocked || strings.Contains(resultText(r), "is outside the cluster") {
		t.Error(resultText(r))
	}
}

func TestIPThatTheSourcesNodeReceivesIsTracedToThatNode(t *testing.T) {
	for _, tt := range []struct {
		to                              string
		hasIP, isUntracked, wantIsLocal bool
	}{
		{"10.96.0.1:80", true, true, true},
		{"10.96.0.1:80", true, false, false}, // kube-proxy translates it first
		{"10.96.0.1:80", false, true, false},
		{"10.244.9.9:80", true, false, true},
		{"node/n-1:80", true, false, false}, // already planned that way
	} {
		trace := mustPlan(t, shopCluster(), "shy-0", tt.to)
		source := healthyResponses(trace)[0]
		source.NodeTrace.HasDialedIP = tt.hasIP
		if tt.isUntracked {
			source.NodeTrace.Checks = []agentapi.Check{{Kind: agentapi.CheckNAT, Result: agentapi.CheckDiverted, Cause: agentapi.CauseUntracked}}
		}
		local, isLocal := trace.WithLocalDestination(source)
		if isLocal != tt.wantIsLocal {
			t.Errorf("%+v: got %t", tt, isLocal)
		}
		if !isLocal {
			continue
		}
		want := Request{"n-1", toAgentFlow(policy.Flow{Source: trace.source, Destination: trace.query.To.Address, Protocol: trace.path.egressFlow.Protocol, Port: 80, Untracked: tt.isUntracked})}
		if requests := local.Requests(); len(requests) != 1 || requests[0] != want {
			t.Errorf("%+v: got the requests %v, want %v", tt, requests, want)
		}
		if !local.IsDenied() {
			t.Errorf("%+v: got no denial, but no rule allows the pod's own node", tt)
		}
	}
}

func TestServerOnOneNodeProvesNothingForDeniedPodsOnOtherNodes(t *testing.T) {
	snap := shopCluster()
	snap.Cluster.Policies[1].Subject = labels.SelectorFromSet(labels.Set{"app": "api"}) // it denies egress to the Service
	for from, isAssumed := range map[string]bool{"api-0": false, "sts/api": true} {
		trace := mustPlan(t, snap, from, "10.96.0.1:80")
		source := healthyResponses(trace)[0]
		source.NodeTrace.HasDialedIP = true
		source.NodeTrace.Checks = []agentapi.Check{{Kind: agentapi.CheckNAT, Result: agentapi.CheckDiverted, Cause: agentapi.CauseUntracked}}
		local, _ := trace.WithLocalDestination(source)
		r := local.Complete(healthyResponses(local), time.Time{})
		if strings.Contains(r.Cause, "pods on other nodes") != isAssumed || isAssumed && r.Verdict != Unclear {
			t.Errorf("from %s: want an unknown result for the other pods: %t, got\n%s", from, isAssumed, resultText(r))
		}
	}
}
