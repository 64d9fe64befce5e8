package nodefirewall

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/conditions"
)

const reasonUnconfirmed = "Unconfirmed"

// NodeReport returns what a node sends to the agent that writes conditions. status may be nil.
func NodeReport(status *agentapi.NodeFirewall) string {
	if status == nil {
		return ""
	}
	return status.Version + ":" + string(status.Management)
}

// ReportingNode is a node, as the agent that writes conditions sees it.
type ReportingNode struct {
	conditions.Node
	Labels map[string]string
}

// rollout is the state of the nodes that an object selects.
type rollout struct {
	conditions.Rollout
	unrestrictedNodes []string // live, up-to-date nodes whose management ports are open
	publicPorts       []uint16
}

// Conditions returns the conditions of each object, by name.
func Conditions(all []NodeFirewall, nodes []ReportingNode, n Network, now time.Time) map[string][]metav1.Condition {
	rollouts, publicByVersion := map[string]rollout{}, map[string][]uint16{}
	n.UnresponsiveNATNodes = nil // each node reports the ports that it has reopened for lost nodes
	for _, node := range nodes {
		selected := Select(all, node.Labels)
		want := Version(selected)
		if _, known := publicByVersion[want]; !known {
			publicByVersion[want] = Enforced(selected, n, now).PublicManagementPorts()
		}
		version, management, _ := strings.Cut(node.Report.Firewall, ":")
		for _, o := range selected {
			r := rollouts[o.Name]
			r.Add(node.Node, version, want)
			r.publicPorts = sortedSet(append(r.publicPorts, publicByVersion[want]...))
			if node.Live && version == want && management != string(agentapi.ManagementRestricted) {
				r.unrestrictedNodes = append(r.unrestrictedNodes, node.Name)
			}
			rollouts[o.Name] = r
		}
	}
	out := map[string][]metav1.Condition{}
	for _, o := range all {
		enforced := rollouts[o.Name].enforced(o, now)
		want := []metav1.Condition{accepted(o), enforced, rollouts[o.Name].managementRestricted(o, enforced)}
		for i, kind := range []string{"Accepted", "Enforced", "ManagementRestricted"} {
			want[i].Type, want[i].ObservedGeneration = kind, o.Generation
		}
		out[o.Name] = want
	}
	return out
}

func condition(status metav1.ConditionStatus, reason, format string, args ...any) metav1.Condition {
	return metav1.Condition{Status: status, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

func accepted(o NodeFirewall) metav1.Condition {
	if len(o.Errors) > 0 {
		return condition(metav1.ConditionFalse, "Invalid", "%s. An invalid ingress rule allows nothing, and an invalid management section leaves the last confirmed one in force.", o.ErrorSummary())
	}
	return condition(metav1.ConditionTrue, "Accepted", "All rules are valid.")
}

func (r rollout) enforced(o NodeFirewall, now time.Time) metav1.Condition {
	switch {
	case r.Total == 0:
		return condition(metav1.ConditionFalse, "NoNodeSelected", "spec.nodeSelector matches no node.")
	case o.Audit:
		return condition(metav1.ConditionFalse, "AuditMode", "The object is in audit mode.")
	case !o.Window.Contains(now):
		return condition(metav1.ConditionFalse, "OutsideWindow", "Not enforced now: %s.", o.Window.Describe(now))
	}
	c := r.Enforced(conditions.Reasons{
		BehindReason: "Pending", BehindEffect: "this version may not apply",
		UnresponsiveReason: "AgentUnresponsive", UnresponsiveEffect: "a reboot may have removed the rules",
	})
	if c.Status == metav1.ConditionTrue {
		c.Message = fmt.Sprintf("The object is %s on all selected nodes (%d).", cmp.Or(o.Window.Describe(now), "enforced"), r.Total)
	}
	return c
}

func (r rollout) managementRestricted(o NodeFirewall, enforced metav1.Condition) metav1.Condition {
	switch m := o.Management; {
	case !m.Requested:
		return condition(metav1.ConditionFalse, "NotRequested", "The object has no spec.management.from.")
	case m.Digest == "":
		return condition(metav1.ConditionFalse, "Invalid", "The restriction is invalid, so %s.", o.UnconfirmedEffect())
	case o.AwaitsConfirmation():
		return condition(metav1.ConditionFalse, reasonUnconfirmed, "The restriction is not confirmed, so %s. Confirm it with kith policy apply or, without any check, with: %s",
			o.UnconfirmedEffect(), o.confirmCommand())
	case len(r.unrestrictedNodes) > 0 && (enforced.Status != metav1.ConditionFalse || enforced.Reason == "Pending"):
		return condition(metav1.ConditionFalse, "PortsOpen", "Management ports are open to all on %s. kith status shows why.", abbreviate(r.unrestrictedNodes, ", "))
	case enforced.Status != metav1.ConditionTrue:
		return enforced
	case len(r.publicPorts) > 0:
		return condition(metav1.ConditionFalse, "OpenedByRule", "The restriction is in force, but the objects allow every address on TCP %s.", abbreviate(r.publicPorts, ", "))
	case m.LastConfirmed != nil:
		return condition(metav1.ConditionTrue, "Confirmed", "The list extends a confirmed one. To keep it in force if the object is ever recreated, save status.confirmed in its annotation %s, or set its annotation %s to %s.",
			ConfirmedListAnnotation, ConfirmedAnnotation, m.Digest)
	case !m.Confirmed():
		return condition(metav1.ConditionTrue, "Trial", "The restriction ends at %s unless it is confirmed.", o.Window.Until.Format(time.RFC3339))
	}
	return condition(metav1.ConditionTrue, "Confirmed", "The management ports are restricted on all selected nodes.")
}
