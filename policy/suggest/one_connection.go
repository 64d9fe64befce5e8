package suggest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// OneConnectionRequest returns a request to repair one connection in direction d. The records are its denials in that
// direction, one for each IP family. The result allows only the recorded peer in addition, and denies nothing new.
func OneConnectionRequest(records []flow.Record, d policy.Direction) Request {
	req := Request{Directions: []policy.Direction{d}, IncludeDenied: true, IncludeRare: true}
	for _, r := range records {
		subject := r.Destination.Owner
		if d == policy.Egress {
			subject = r.Source.Owner
		}
		req.Targets = append(req.Targets, TargetOf(subject.Namespace, subject.Pod, subject.Labels))
		req.repairedPod = identity.PodKey{Namespace: subject.Namespace, Name: subject.Pod}
	}
	return req
}

// withOtherEndOpen returns the policies and one that accepts everything in the direction opposite to d. After NAT, the
// other end of a connection sees other IPs than the records have, so its policies must not decide.
func withOtherEndOpen(policies []policy.Policy, d policy.Direction) []policy.Policy {
	all := &policy.Rules{{Action: policy.Accept, AllPeers: true, AllPorts: true}}
	open := policy.Policy{Tier: policy.Admin, Priority: -1, Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: all}
	if d == policy.Egress {
		open.Ingress, open.Egress = all, nil
	}
	return append(slices.Clip(policies), open)
}

func (cs *clusterSnapshot) isForOneConnection() bool { return cs.repairedPod.Name != "" }

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// nameSuffix returns the peer and the port as the end of a policy's name, so that two repairs of one workload do not
// overwrite each other.
func (k trafficKey) nameSuffix(d policy.Direction) string {
	text := fmt.Sprintf("-%s-%s-%s", [...]string{policy.Ingress: "from", policy.Egress: "to"}[d], k.peer(d).displayName(), strings.TrimSuffix(k.portText(), "/TCP"))
	return notInName.ReplaceAllString(strings.ToLower(text), "-")
}

// repairSubject returns the selector for a policy that adds rules to w in direction d. If the current NetworkPolicies
// isolate only some pods of w, such as its primary, the selector leaves out the other pods. It is then nil if the
// recorded pod is among those.
func (cs *clusterSnapshot) repairSubject(w *workload, d policy.Direction) labels.Selector {
	parts := cs.isolatedParts(w, d)
	if len(parts) == 0 {
		return w.selector
	}
	for _, part := range parts {
		if part.Matches(labels.Set(cs.pods[cs.repairedPod].Labels)) {
			return part
		}
	}
	return nil
}

// isolatedParts returns a selector for each NetworkPolicy that isolates pods of w in direction d, unless those policies
// isolate all of its pods in any role.
func (cs *clusterSnapshot) isolatedParts(w *workload, d policy.Direction) (parts []labels.Selector) {
	names, openPods := cs.isolatingPolicies(w, d), slices.Concat(w.pods, cs.withAllLabels(w.pods))
	for _, p := range cs.Policies {
		if slices.Contains(names, p.Key().String()) {
			requirements, _ := p.Subject.Requirements()
			parts, openPods = append(parts, w.selector.Add(requirements...)), nonMatchingPods(openPods, p.Subject)
		}
	}
	if len(openPods) == 0 {
		return nil
	}
	return parts
}
