package suggest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// OneConnectionRequest returns a request to repair one connection in direction d. The records are its denials in that
// direction, one for each IP family. The result allows only the recorded peer in addition, and denies nothing new.
func OneConnectionRequest(records []flow.Record, d policy.Direction) Request {
	req := Request{Directions: []policy.Direction{d}, IncludeDenied: true, IncludeRare: true, isForOneConnection: true}
	for _, r := range records {
		subject := r.Destination.Owner
		if d == policy.Egress {
			subject = r.Source.Owner
		}
		req.Targets = append(req.Targets, TargetOf(subject.Namespace, subject.Pod, subject.Labels))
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

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// nameFor returns the name for a policy of w in direction d. For one connection, the name ends with the peer and the
// port, so that two repairs of one workload do not overwrite each other.
func (r *Result) nameFor(w *workload, d policy.Direction) string {
	if !r.snapshot.isForOneConnection {
		return w.policyName()
	}
	t := r.allowedTraffic[0]
	suffix := fmt.Sprintf("-%s-%s-%s", [...]string{policy.Ingress: "from", policy.Egress: "to"}[d], t.peer(d).displayName(), strings.TrimSuffix(t.portText(), "/TCP"))
	return w.policyName() + notInName.ReplaceAllString(strings.ToLower(suffix), "-")
}
