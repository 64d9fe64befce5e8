package agent

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/agent/statuslease"
	"github.com/kithnet/kith/agent/sysdump"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/respond"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
)

// notReadyReasons returns why this node does not enforce policies or cannot start pods yet. It returns nil if the node
// is ready.
func (a *agent) notReadyReasons() []string {
	if reasons := a.localNotReadyReasons(); len(reasons) > 0 {
		return reasons
	}
	if reason := a.mesh.joinPendingReason(); reason != "" {
		return []string{reason}
	}
	if a.isNewNode() {
		return []string{"the Node is new: waiting a few seconds, until nodes with a stopped agent drop the packets for its pods"}
	}
	return nil
}

// localNotReadyReasons returns why this node cannot accept traffic from the tunnel yet.
func (a *agent) localNotReadyReasons() []string {
	var reasons []string
	if e := a.policy.enforcer.Status(); !e.Enforcing {
		reason := "policies are not loaded: waiting for the API server to list nodes, namespaces, pods and policies"
		if e.Apply.Error != "" {
			reason = "policies are not loaded: " + e.Apply.Error
		} else if err := a.egress.watch.Forbidden(); err != nil && !a.egress.watch.HasSynced() {
			reason = "policies are not loaded: " + err.Error()
		}
		reasons = append(reasons, reason)
	} else if failure := a.nodeFirewall.controller.Failure(); failure != "" {
		reasons = append(reasons, failure)
	} else if a.nodeFirewall.controller.Starting() {
		reasons = append(reasons, "the node firewall is not loaded: waiting for the API server to list NodeFirewalls and this Node")
	}
	if m := a.mesh.joined.Get(); m == nil {
		reasons = append(reasons, "mesh is not up: "+cmp.Or(a.mesh.localNode.NotReadyReason(), "waiting for this node's address and the gossip key"))
	} else if s := m.engine.State(); !s.Up {
		reasons = append(reasons, "mesh is not up: "+cmp.Or(s.Error, a.mesh.podCIDRRejection(), "waiting for this node's pod CIDR (check that kube-controller-manager runs with --allocate-node-cidrs)"))
	} else if refusal := a.mesh.keyNotAcceptedReason(m); refusal != "" {
		reasons = append(reasons, refusal)
	} else if s.Mesh.NodeRoutesDeferred {
		reasons = append(reasons, "traffic to other nodes' IPs is not encrypted yet: its routes are added after the policies")
	}
	return reasons
}

func (a *agent) statusHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		report := a.report(r.Context())
		report.GuardDrops = a.metrics.GuardDrops()
		respond.JSON(w, report, a.log)
	})
}

func (a *agent) checkWatchesHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		a.inputs.monitor.Check()
		respond.JSON(w, struct{}{}, a.log)
	})
}

func (a *agent) report(ctx context.Context) agentapi.Report {
	inputs := a.inputs.inputs(ctx) // first, because it waits for pending changes
	e := a.policy.enforcer.Status()
	r := agentapi.Report{
		Node: a.node, Version: a.version, Started: a.started, Reasons: a.notReadyReasons(), EncryptNodes: a.cfg.EncryptNodes,
		EncryptPodsToNodes: a.cfg.EncryptPodsToNodes || a.cfg.EncryptNodes,
		Identities:         e.Counts.Identities, Policies: e.Counts.Policies, Subjects: e.Counts.Subjects, Attachments: e.Counts.Attachments, SetElements: e.Counts.Elements,
		Inputs: inputs, Apply: e.Apply, Diagnostics: a.problems(), SelfCheck: a.policy.selfCheck.State(),
		SupportsSameNamespace: true,
	}
	r.Ready = len(r.Reasons) == 0
	r.WaitingPods = localpod.Node{Pods: a.pods.podWatch.List(), Attachments: a.pods.ipam.List()}.WaitingPods(a.pods.links.SandboxExists)
	r.EgressGateways = a.egress.controller.Status()
	r.NodeFirewall = a.nodeFirewall.controller.Status()
	r.IgnoresTenantAudit = a.cfg.Policy.IgnoreTenantAudit
	r.Boot = a.boot.Coverage()
	r.SelfCheck.Repairs = e.Drift.Count
	r.Audit.Policies = e.Counts.Audited
	r.Audit.Denied, r.Audit.Allowed = a.policy.flowObserver.AuditCounts()
	r.Audit.Windows, r.Audit.Clock = e.Windows, time.Now()
	r.SampledOut = a.policy.flowObserver.SamplingGaps()
	if a.policy.history != nil {
		r.History = new(a.policy.history.Status())
	}
	a.mesh.addKeysToReport(&r)
	public, _ := a.mesh.keys.Public()
	r.Device = agentapi.Device{
		Name: compile.Devices[0], Kind: string(a.mesh.device.Mode()), Port: int(a.cfg.WireGuard.Port), PublicKey: public[0].String(),
	}
	if m := a.mesh.joined.Get(); m != nil {
		a.mesh.addMeshToReport(ctx, &r, m)
		if len(r.Reasons) == 1 && r.Reasons[0] == a.mesh.keyNotAcceptedReason(m) {
			r.NotReadyCause = agentapi.CauseKeyNotAccepted
		}
	}
	r.Problems = agentapi.ProblemTexts(r.Diagnostics)
	return r
}

// publishStatus publishes the agent's report in the API, for clients that cannot reach the node with pods/exec.
func (a *agent) publishStatus(ctx context.Context) error {
	pod := metav1.ObjectMeta{Namespace: agentNamespace(), Name: os.Getenv("POD_NAME"), UID: types.UID(os.Getenv("POD_UID"))}
	if pod.Name == "" || pod.UID == "" {
		a.log.Warn("not publishing the status, because POD_NAME or POD_UID is empty; apply the manifest of this release")
		<-ctx.Done()
		return nil
	}
	return statuslease.Publisher{Log: a.log, Client: a.client, Pod: pod, Report: a.report, OnRequest: a.inputs.monitor.Check}.Run(ctx)
}

// inventoryHandler serves a dump of this node's state for `kith sysdump`.
func (a *agent) inventoryHandler() http.Handler {
	return sysdump.Handler(a.log,
		sysdump.Source{File: "table.txt", Write: nft.Print},
		sysdump.Source{File: "node-firewall.txt", Write: a.nodeFirewall.table.Print},
		sysdump.Source{File: "peers.txt", Write: a.mesh.device.Print},
		sysdump.JSON("pods.json", func(context.Context) ([]cni.Attachment, error) { return a.pods.ipam.List(), nil }),
		sysdump.Source{File: "metrics.txt", Write: a.metrics.Print},
	)
}
