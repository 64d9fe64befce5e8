package egress

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/conditions"
)

// The condition types of an EgressGateway.
const (
	conditionAccepted  = "Accepted"  // the object is valid and has no conflict
	conditionEnforced  = "Enforced"  // every node has the object's rules, so no other source IP is used
	conditionAvailable = "Available" // every live node reaches a gateway that has an address
)

// Status is the status of an EgressGateway.
type Status struct {
	// Gateways names the gateways in use, separated by commas.
	Gateways   string             `json:"gateways,omitempty"`
	Conditions []metav1.Condition `json:"conditions,omitempty"`
}

const (
	noGateway       = '-'
	reasonAgentDown = "AgentDown"
)

// Report encodes what a node tells the agent that writes conditions: the digest of its objects, a colon, and for each
// object the index of a working gateway in spec.nodes, or a dash. It is empty if there are no objects.
func Report(objects []EgressGateway, paths map[string]Path) string {
	if len(objects) == 0 {
		return ""
	}
	report := []byte(digest(objects) + ":")
	for _, o := range objects[:min(len(objects), maxObjects)] {
		if i := slices.Index(o.Nodes, paths[o.Name].Gateway); i >= 0 && paths[o.Name].Failure == "" {
			report = append(report, byte('0'+i))
		} else {
			report = append(report, noGateway)
		}
	}
	return string(report)
}

// Cluster is what the writer of conditions knows about the nodes.
type Cluster struct {
	// Nodes are the nodes that can run pods, sorted by name.
	Nodes []conditions.Node
	// Paths are the paths of the writer's own node, by object name. They explain why an object is unavailable.
	Paths map[string]Path
}

// Statuses returns the status of each object, in the order of r.Objects. The conditions have no transition time.
func Statuses(r Rules, c Cluster) []Status {
	choices, digest := map[string]string{}, digest(r.Objects)
	var rollout conditions.Rollout
	for _, n := range c.Nodes {
		reported, choice, _ := strings.Cut(n.Report.Gateways, ":")
		rollout.Add(n, reported, digest)
		if reported == digest {
			choices[n.Name] = choice
		}
	}
	all := make([]Status, len(r.Objects))
	for i, o := range r.Objects {
		gateways, available := c.availability(o, i, choices)
		all[i] = Status{Gateways: strings.Join(gateways, ","), Conditions: []metav1.Condition{acceptedCondition(r, o, c.Paths[o.Name]), enforcedCondition(o, rollout), available}}
		for j := range all[i].Conditions {
			all[i].Conditions[j].ObservedGeneration = o.Generation
		}
	}
	return all
}

func trueCondition(kind, message string) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: kind, Message: message}
}

func falseCondition(kind, reason, message string) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionFalse, Reason: reason, Message: message}
}

func acceptedCondition(r Rules, o EgressGateway, p Path) metav1.Condition {
	if !o.Accepted() {
		return falseCondition(conditionAccepted, o.Reason, o.Message)
	}
	if len(o.Conflicts) > 0 {
		return falseCondition(conditionAccepted, ReasonConflict, o.ConflictMessage+". The other destinations are not affected")
	}
	message := "the object is valid"
	if len(p.UnknownNodes) > 0 {
		message += "; there is no Node named " + conditions.Abbreviate(p.UnknownNodes)
	}
	if ignored := r.Ineffective(o); len(ignored) > 0 {
		message += "; it does not apply to " + conditions.Abbreviate(ignored) + ", because addresses of the cluster and link-local ones are never destinations"
	}
	for _, cidr := range slices.Compact([]int{0, len(o.Destinations) - 1}) {
		if inFamily := o.Destinations[cidr].Addr(); !o.SourceInFamilyOf(inFamily, o.Addresses).IsValid() {
			return trueCondition(conditionAccepted, fmt.Sprintf("%s; traffic to its %s destinations is dropped, because it lists no such address", message, phrase.Family(inFamily)))
		}
	}
	return trueCondition(conditionAccepted, message)
}

func enforcedCondition(o EgressGateway, r conditions.Rollout) metav1.Condition {
	if !o.Accepted() {
		return falseCondition(conditionEnforced, "Rejected", fmt.Sprintf("the selected pods' traffic to the destinations is dropped on %d of %d nodes", r.Applied, r.Total))
	}
	return r.Enforced(conditions.Reasons{
		BehindReason: "Waiting", BehindEffect: "pods may use another source IP: check and upgrade the agents there",
		UnresponsiveReason: reasonAgentDown, UnresponsiveEffect: "a relabeled pod keeps its source IP",
	})
}

// availability returns the gateways that the live nodes use for the object with the given index, and its condition.
func (c Cluster) availability(o EgressGateway, index int, choices map[string]string) (gateways []string, _ metav1.Condition) {
	if !o.Accepted() {
		return nil, falseCondition(conditionAvailable, "Rejected", "the object is not accepted")
	}
	users := make([]int, len(o.Nodes))
	var waiting, without []string
	live := filter(c.Nodes, func(n conditions.Node) bool { return n.Live })
	for _, n := range live {
		choice, current := choices[n.Name]
		if !current || index >= len(choice) {
			waiting = append(waiting, n.Name)
		} else if i := int(choice[index]) - '0'; i >= 0 && i < len(users) && choices[o.Nodes[i]] != "" {
			users[i]++
		} else {
			without = append(without, n.Name)
		}
	}
	var parts []string
	for i, count := range users {
		if count > 0 {
			gateways, parts = append(gateways, o.Nodes[i]), append(parts, fmt.Sprintf("%s serves %d of %d live nodes", o.Nodes[i], count, len(live)))
		}
	}
	unresponsive := filter(gateways, func(node string) bool { return !conditions.Find(c.Nodes, node).Live })
	switch failure := c.Paths[o.Name].Failure; {
	case len(without) > 0 && failure != "":
		return gateways, falseCondition(conditionAvailable, "NoGateway", "traffic is dropped on "+conditions.Abbreviate(without)+": "+failure)
	case len(without) > 0:
		return gateways, falseCondition(conditionAvailable, "NoGateway", "traffic is dropped on "+conditions.Abbreviate(without)+"; kith status gives the cause")
	case len(unresponsive) > 0:
		return gateways, falseCondition(conditionAvailable, reasonAgentDown, "no response from the agent on gateway "+conditions.Abbreviate(unresponsive)+", so at least new pods' traffic is dropped")
	case len(waiting) > 0 || len(gateways) == 0:
		return gateways, falseCondition(conditionAvailable, "Waiting", "no report from "+conditions.Abbreviate(waiting))
	}
	return gateways, trueCondition(conditionAvailable, strings.Join(parts, ", "))
}
