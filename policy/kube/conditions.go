package kube

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conditions"
)

// ClusterPolicyState holds what is needed to compute a ClusterNetworkPolicy's status: its identity, version, problems
// and current conditions.
type ClusterPolicyState struct {
	Name, UID       string
	ResourceVersion string // metadata.resourceVersion
	Generation      int64
	Problems        []Problem
	Conditions      []metav1.Condition
	// the policy is in audit mode; an annotation sets the mode, so a change of mode does not change Generation
	Audited bool
	Window  policy.EnforcementWindow
}

// StatusUpdate is a status update: the conditions to write to a ClusterNetworkPolicy, provided that the policy's
// resource version still equals ResourceVersion.
type StatusUpdate struct {
	Name, ResourceVersion string
	Conditions            []metav1.Condition
}

// The condition types that Kith sets on a ClusterNetworkPolicy.
const (
	conditionAccepted = "Accepted" // the whole policy is valid and supported
	conditionEnforced = "Enforced" // all nodes have applied the policy
)

const (
	maxProblemBytes = 1000 // limit for one problem in a condition's message
	maxMessageBytes = 8000 // limit for the whole message; the API allows 32768
)

// Digest returns a hash of a set of policies. Nodes with equal digests have the same policies, with the same
// generations, modes and enforcement windows.
func Digest(objects []ClusterPolicyState) string {
	lines := make([]string, len(objects))
	for i, o := range objects {
		lines[i] = fmt.Sprintf("%s %s %d\n", o.Name, o.UID, o.Generation)
		if o.Audited {
			lines[i] = "audit " + lines[i]
		}
		if o.Window != (policy.EnforcementWindow{}) {
			lines[i] = fmt.Sprintf("%d %d ", o.Window.From.Unix(), o.Window.Until.Unix()) + lines[i]
		}
	}
	slices.Sort(lines)
	sum := sha256.Sum256([]byte(strings.Join(lines, "")))
	return hex.EncodeToString(sum[:8])
}

func outdatedStatuses(objects []ClusterPolicyState, nodes []conditions.Node, now time.Time) []StatusUpdate {
	enforced := enforcedCondition(Digest(objects), nodes)
	var out []StatusUpdate
	for _, o := range objects {
		want := []metav1.Condition{acceptedCondition(o.Problems), enforced}
		switch at := o.Window.Until.Format(time.RFC3339); {
		case o.Audited:
			want[1] = notEnforcedCondition("Audit", "in audit mode")
		case o.Window.Expired(now):
			want[1] = notEnforcedCondition("Lapsed", "expired at "+at)
		case !o.Window.Contains(now):
			want[1] = notEnforcedCondition("Audit", "enforced from "+o.Window.From.Format(time.RFC3339))
		case !o.Window.Until.IsZero() && enforced.Status == metav1.ConditionTrue:
			want[1].Message += ", until " + at
		}
		if o.completeConditions(want, now) {
			out = append(out, StatusUpdate{Name: o.Name, ResourceVersion: o.ResourceVersion, Conditions: want})
		}
	}
	slices.SortFunc(out, func(a, b StatusUpdate) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func notEnforcedCondition(reason, why string) metav1.Condition {
	return metav1.Condition{
		Type: conditionEnforced, Status: metav1.ConditionFalse, Reason: reason,
		Message: why + ": it is not enforced, and kith flows --audit shows what it would decide",
	}
}

// completeConditions fills in the observed generation and transition time of each condition in want. It reports whether
// the completed conditions differ from o's current conditions.
func (o ClusterPolicyState) completeConditions(want []metav1.Condition, now time.Time) (changed bool) {
	for i := range want {
		c := &want[i]
		c.ObservedGeneration, c.LastTransitionTime = o.Generation, metav1.NewTime(now.Truncate(time.Second))
		have := meta.FindStatusCondition(o.Conditions, c.Type)
		if have != nil && have.Status == c.Status {
			c.LastTransitionTime = have.LastTransitionTime
		}
		changed = changed || have == nil || *have != *c
	}
	return changed
}

func acceptedCondition(problems []Problem) metav1.Condition {
	if len(problems) == 0 {
		return metav1.Condition{Type: conditionAccepted, Status: metav1.ConditionTrue, Reason: "Accepted", Message: "the policy is valid"}
	}
	var message strings.Builder
	for i, p := range problems {
		line := fmt.Sprintf("%s: %s; %s", p.Field, p.Message, p.Fix)
		if len(line) > maxProblemBytes {
			line = strings.ToValidUTF8(line[:maxProblemBytes], "") + "..."
		}
		if message.Len()+len(line) > maxMessageBytes {
			message.WriteString(phrase.AndMore("\n", len(problems)-i))
			break
		}
		if i > 0 {
			message.WriteByte('\n')
		}
		message.WriteString(line)
	}
	return metav1.Condition{Type: conditionAccepted, Status: metav1.ConditionFalse, Reason: "Refused", Message: message.String()}
}

func enforcedCondition(digest string, nodes []conditions.Node) metav1.Condition {
	var rollout conditions.Rollout
	for _, n := range nodes {
		rollout.Add(n, n.Report.Policies, digest)
	}
	return rollout.Enforced(conditions.Reasons{
		BehindReason: "Waiting", BehindEffect: "this version may not apply",
		UnresponsiveReason: "AgentDown", UnresponsiveEffect: "the rules no longer follow changes to pods and namespaces",
	})
}
