package agent

import (
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/agent/metrics"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/denialevents"
	"github.com/kithnet/kith/policy/flow/flowexport"
	"github.com/kithnet/kith/policy/flow/servicenames"
)

// flowOutputs names the Services in the node's flow records, and turns the records into Events and the export.
type flowOutputs struct {
	// Set by prepareFlowOutputs.
	client       kubernetes.Interface
	serviceNames *servicenames.Index

	// Set by wireFlowOutputs. Both always exist, but run only if the configuration enables them.
	events   *denialevents.Writer
	exporter *flowexport.Exporter
}

func (pc *policyComponent) prepareFlowOutputs(client kubernetes.Interface) {
	pc.flowOutputs = flowOutputs{client: client, serviceNames: servicenames.New(client)}
}

func (pc *policyComponent) wireFlowOutputs() {
	o := &pc.flowOutputs
	o.events = denialevents.New(denialevents.Options{
		Log: pc.log, Client: o.client, Node: pc.node, Follow: pc.flowObserver.Follow, IsProbe: pc.probeSockets.IsProbe,
		Attachments: pc.attachments, NodeCount: func() int { return len(pc.validatedNodes.List()) },
	})
	export := flowexport.Options{Log: pc.log, Node: pc.node, Socket: flowexport.SocketPath, Follow: pc.flowObserver.Follow}
	if pc.cfg.Flows.Export == config.ExportDenied {
		export.Verdict = flow.Denied
	}
	export.Firewall = pc.cfg.Flows.ExportFirewall
	o.exporter = flowexport.New(export)
}

// flowOutputTasks returns the tasks of the outputs that the configuration enables, by name. The watch of Services runs
// even without flow records, because servicesOnReservedPorts needs it too.
func (pc *policyComponent) flowOutputTasks() map[string]task.Func {
	tasks := map[string]task.Func{"watch Services": pc.flowOutputs.serviceNames.Run}
	if pc.cfg.Flows.Events {
		tasks["write denial Events"] = pc.flowOutputs.events.Run
	}
	if pc.cfg.Flows.Export != config.ExportOff {
		tasks["export flows"] = pc.flowOutputs.exporter.Run
	}
	return tasks
}

func (o *flowOutputs) problems() []agentapi.Problem { return o.exporter.Problems() }

func (o *flowOutputs) counts() metrics.FlowOutputs {
	events := o.events.Counts()
	exported, lost := o.exporter.Counts()
	return metrics.FlowOutputs{
		EventsCreated: events.Created, EventsLimited: events.Limited, EventsFailed: events.Failed, Exported: exported, ExportLost: lost,
	}
}
