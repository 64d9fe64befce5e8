package agent

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/kithnet/kith/identity"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/flow/observe"
	historykube "github.com/kithnet/kith/policy/history/kube"
	"github.com/kithnet/kith/policy/history/recorder"
)

// historyProgressFile, in the state directory, tells the next agent where its gap in the traffic history starts.
const historyProgressFile = "history-progress.json"

// newHistoryRecorder returns the recorder of the traffic history, or nil if flows.history is off.
func (pc *policyComponent) newHistoryRecorder(api apiClients) *recorder.Recorder {
	if !pc.cfg.Flows.History {
		return nil
	}
	// The component is not wired yet, so its dependencies must be used through closures.
	return recorder.New(recorder.Options{
		Log: pc.log, Node: pc.node, Now: time.Now, Store: historykube.Store{Client: api.typed.CoreV1().RESTClient()}, DumpConntrack: capture.DumpConntrack,
		Nodes: func() ([]string, int) { return pc.liveNodes(), len(pc.validatedNodes.List()) },
		Send:  func(node string, message []byte) { pc.sendToNode(node, message) },
		ScanOpen: func(ctx context.Context, take func([]observe.Observation)) error {
			return pc.flowObserver.ScanOpen(ctx, take)
		},
		SaveProgress: func(text []byte) error {
			return atomicfile.Write(filepath.Join(pc.cfg.StateDir, historyProgressFile), text, 0o600)
		},
	})
}

// withHistory returns a sink that also passes the changes to the history's recorder, if there is one.
func (pc *policyComponent) withHistory(sink identitykube.Sink) identitykube.Sink {
	if pc.history == nil {
		return sink
	}
	return identitykube.Sink{
		OnPodChange:       func(c identity.PodChange) { sink.OnPodChange(c); pc.history.PodsChanged(c) },
		OnNamespaceChange: func(c identity.NamespaceChange) { sink.OnNamespaceChange(c); pc.history.NamespacesChanged(c) },
	}
}

func (pc *policyComponent) historyProblems() []agentapi.Problem {
	if pc.history == nil {
		return nil
	}
	return pc.history.Problems()
}

// recordHistory maintains the traffic history. An agent that cannot record flows does not report to the coordinator,
// which then records a gap for its node.
func (pc *policyComponent) recordHistory(ctx context.Context) error {
	if pc.history == nil || !pc.flowObserver.IsRecording() || pc.awaitEnforcing(ctx) != nil {
		return nil
	}
	progress, _ := os.ReadFile(filepath.Join(pc.cfg.StateDir, historyProgressFile)) // an error only widens the gap
	pc.history.Start(progress)
	pc.history.Run(ctx)
	return nil
}

// awaitEnforcing blocks until all watches have synced and their policies are in the kernel.
func (pc *policyComponent) awaitEnforcing(ctx context.Context) error {
	return pc.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true })
}
