package suggest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// rule is a suggested rule. If it goes beyond the records, its Name has the reasons.
type rule struct {
	policy.Rule
	isWidened bool
}

func widenedRule(plain policy.Rule, reason string) rule {
	plain.Name = reason
	return rule{plain, true}
}

func plainRules(rules []rule) *policy.Rules {
	plain := policy.Rules{}
	for _, r := range rules {
		plain = append(plain, r.Rule)
	}
	return &plain
}

// widen adds each reason that is neither empty nor in the rule's comment yet, as a line of that comment.
func (r *rule) widen(reasons ...string) {
	for _, reason := range reasons {
		if reason != "" && !slices.Contains(strings.Split(r.Name, "\n"), reason) {
			r.Name, r.isWidened = strings.TrimPrefix(r.Name+"\n"+reason, "\n"), true
		}
	}
}

// addWideningReasons adds the reasons that follow from the ports and the traffic of a rule's peers.
func (r *Result) addWideningReasons(to *rule, peerGroup []*peerPorts) {
	to.widen(peerGroup[0].rangeNote)
	for _, p := range peerGroup {
		for _, t := range p.traffic {
			connection := func() string {
				return fmt.Sprintf("%s → %s %s", t.from.displayName(), t.to.displayName(), t.portText())
			}
			switch {
			case t.isDeclared:
				to.widen("members get each other's declared and probed ports, because an election or a rejoin is rarely recorded")
			case !t.isRecorded && !to.isWidened:
				to.widen(connection() + " was not recorded, but follows once pods scale or move, or a domain's IP changes")
			case t.oneOffException != "":
				reason := connection() + " was recorded only once, but is allowed because " + t.oneOffException
				to.widen(reason)
				r.addNote("%s", reason)
			}
		}
	}
}

// explainPodRange says so if a rule leaves out a pod range that is only an estimate.
func (r *Result) explainPodRange(to *rule) {
	for _, estimate := range r.snapshot.estimatedPodRange {
		if slices.ContainsFunc(to.Peers, func(p policy.Peer) bool { return p.Block != nil && slices.Contains(p.Block.Except, estimate) }) {
			to.widen(fmt.Sprintf("The pod range %s is an estimate.", estimate))
			r.addNote("the pod range is estimated as %s, and rules for IPs match any later pods outside it; if it is larger, pass --pod-cidr", estimate)
		}
	}
}

// peerReason returns why the selector of a peer matches more than the recorded pods, or "".
func (w *workload) peerReason() string {
	switch {
	case len(w.pods) == 0: // see wholeNamespace
		return "whole namespaces, so that a failover or a new pod there needs no rule"
	case len(w.controllerNames) > 1:
		return w.describe()
	}
	for key, value := range w.labeledPods[0].Labels {
		if isRole(value) && w.pods[0].Labels[key] == "" {
			return "the pods of " + w.String() + " in any role, because a failover changes their roles"
		}
	}
	return ""
}
