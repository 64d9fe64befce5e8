package egress

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The condition types of an EgressGateway.
const (
	ConditionAccepted  = "Accepted"  // the object is valid and conflicts with no older one
	ConditionEnforced  = "Enforced"  // every node has the object's rules, so no other source IP is used
	ConditionAvailable = "Available" // every live node reaches a gateway that has an address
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

// Report encodes what a node tells the agent that writes conditions: the Digest of its objects, a colon, and for each
// object the index of a working gateway in spec.nodes, or a dash. It is empty if there are no objects.
func Report(objects []Object, paths map[string]Path) string {
	if len(objects) == 0 {
		return ""
	}
	report := []byte(Digest(objects) + ":")
	for _, o := range objects[:min(len(objects), MaxObjects)] {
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
	// Reports has the Report of each node that can run pods. It is empty for an agent that ignores the objects.
	Reports map[string]string
	// Live has the nodes whose agents respond, in any order and with duplicates.
	Live []string
	// Paths are the writer's own, which explain why an object is unavailable.
	Paths map[string]Path
}

// Statuses returns the status of each object, in the order of r.Objects. The conditions have no transition time.
func Statuses(r Rules, c Cluster) []Status {
	choices, digest := map[string]string{}, Digest(r.Objects)+":"
	var behind, silent []string
	// A deleted Node's agent may still gossip.
	c.Live = filter(c.Live, func(node string) bool { _, exists := c.Reports[node]; return exists })
	slices.Sort(c.Live)
	c.Live = slices.Compact(c.Live)
	for _, node := range slices.Sorted(maps.Keys(c.Reports)) {
		if !c.isLive(node) {
			silent = append(silent, node)
		}
		if rest, current := strings.CutPrefix(c.Reports[node], digest); current {
			choices[node] = rest
		} else {
			behind = append(behind, node)
		}
	}
	all := make([]Status, len(r.Objects))
	for i, o := range r.Objects {
		gateways, available := c.availability(o, i, choices)
		all[i] = Status{Gateways: strings.Join(gateways, ","), Conditions: []metav1.Condition{acceptedCondition(r, o, c.Paths[o.Name]), enforcedCondition(o, behind, silent, len(c.Reports)), available}}
		for j := range all[i].Conditions {
			all[i].Conditions[j].ObservedGeneration = o.Generation
		}
	}
	return all
}

// isLive needs c.Live to be sorted.
func (c Cluster) isLive(node string) bool {
	_, found := slices.BinarySearch(c.Live, node)
	return found
}

func trueCondition(kind, message string) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: kind, Message: message}
}

func falseCondition(kind, reason, message string) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionFalse, Reason: reason, Message: message}
}

func acceptedCondition(r Rules, o Object, p Path) metav1.Condition {
	if !o.Accepted() {
		return falseCondition(ConditionAccepted, o.Reason, o.Message)
	}
	message := "the object is valid"
	if len(p.UnknownNodes) > 0 {
		message += "; there is no Node named " + abbreviate(p.UnknownNodes)
	}
	if ignored := r.Ineffective(o); len(ignored) > 0 {
		message += "; it does not apply to " + abbreviate(ignored) + ", because addresses of the cluster and link-local ones are never destinations"
	}
	for _, cidr := range slices.Compact([]int{0, len(o.Destinations) - 1}) {
		if like := o.Destinations[cidr].Addr(); !o.SourceLike(like, o.Addresses).IsValid() {
			return trueCondition(ConditionAccepted, fmt.Sprintf("%s; traffic to its %s destinations is dropped, because it lists no such address", message, familyName(like.BitLen())))
		}
	}
	return trueCondition(ConditionAccepted, message)
}

func familyName(bits int) string {
	if bits == 32 {
		return "IPv4"
	}
	return "IPv6"
}

// enforcedCondition takes the nodes that lack the object's rules, and those whose agent does not respond.
func enforcedCondition(o Object, behind, silent []string, nodes int) metav1.Condition {
	count := fmt.Sprintf("on %d of %d nodes", nodes-len(behind), nodes)
	switch {
	case !o.Accepted():
		return falseCondition(ConditionEnforced, "Rejected", "the selected pods' traffic to the destinations is dropped "+count)
	case len(behind) > 0 || nodes == 0:
		return falseCondition(ConditionEnforced, "Waiting", fmt.Sprintf("enforced %s; pods on %s may use another source IP: check and upgrade their agents", count, abbreviate(behind)))
	case len(silent) > 0:
		return metav1.Condition{
			Type: ConditionEnforced, Status: metav1.ConditionUnknown, Reason: reasonAgentDown,
			Message: fmt.Sprintf("no response from the agent on %s; its rules stay in place, but a pod there that has been relabeled since then keeps its source IP", abbreviate(silent)),
		}
	}
	return trueCondition(ConditionEnforced, "enforced "+count)
}

// availability returns the gateways that the live nodes use for the object with the given index, and its condition.
func (c Cluster) availability(o Object, index int, choices map[string]string) (gateways []string, _ metav1.Condition) {
	if !o.Accepted() {
		return nil, falseCondition(ConditionAvailable, "Rejected", "the object is not accepted")
	}
	users := make([]int, len(o.Nodes))
	var waiting, without []string
	for _, node := range c.Live {
		choice, current := choices[node]
		if !current || index >= len(choice) {
			waiting = append(waiting, node)
		} else if i := int(choice[index]) - '0'; i >= 0 && i < len(users) && choices[o.Nodes[i]] != "" {
			users[i]++
		} else {
			without = append(without, node)
		}
	}
	var parts []string
	for i, count := range users {
		if count > 0 {
			gateways, parts = append(gateways, o.Nodes[i]), append(parts, fmt.Sprintf("%s serves %d of %d live nodes", o.Nodes[i], count, len(c.Live)))
		}
	}
	silent := filter(gateways, func(node string) bool { return !c.isLive(node) })
	switch failure := c.Paths[o.Name].Failure; {
	case len(without) > 0 && failure != "":
		return gateways, falseCondition(ConditionAvailable, "NoGateway", "traffic is dropped on "+abbreviate(without)+": "+failure)
	case len(without) > 0:
		return gateways, falseCondition(ConditionAvailable, "NoGateway", "traffic is dropped on "+abbreviate(without)+"; kith status gives the cause")
	case len(silent) > 0:
		return gateways, falseCondition(ConditionAvailable, reasonAgentDown, "no response from the agent on gateway "+abbreviate(silent)+", so at least new pods' traffic is dropped")
	case len(waiting) > 0 || len(gateways) == 0:
		return gateways, falseCondition(ConditionAvailable, "Waiting", "no report from "+abbreviate(waiting))
	}
	return gateways, trueCondition(ConditionAvailable, strings.Join(parts, ", "))
}

func abbreviate[T any](all []T) string {
	const maxItems = 5
	var parts []string
	for _, v := range all[:min(len(all), maxItems)] {
		parts = append(parts, fmt.Sprint(v))
	}
	if len(all) > maxItems {
		return fmt.Sprintf("%s and %d more", strings.Join(parts, ", "), len(all)-maxItems)
	}
	return strings.Join(parts, ", ")
}
