package denialevents

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/flow"
)

// testNamespace matches the namespaces of `kith test`, and testPodLabel marks the pods of `kith install`. These pods
// get no Events, because their denials are part of a test whose result the command reports.
var testNamespace = regexp.MustCompile(`^kith-test-[a-z0-9]{5}$`)

const testPodLabel = "kith.network/node-task"

// denial is a denied connection as one of its local pods sees it.
type denial struct {
	at       time.Time
	pod      cni.Pod
	workload string // of pod; its name if it has no controller
	// clientNamespace is the namespace that opened the connection, and whose limits therefore apply. It is empty for a
	// node.
	clientNamespace string
	peer            string // identifies the direction and the other end, alike for all its replicas
	port            string // includes the protocol and the IP family
	message         string
}

// denialsOf returns a denial for each end of r that is a local pod.
func denialsOf(r flow.Record, local []cni.Attachment) (all []denial) {
	// r.Decision is nil if the policies changed, or the pod was deleted, before the record was made.
	// Of the stray records, only a Service without endpoints needs action, and no other message tells the client's
	// users.
	if r.Lost > 0 || r.Verdict != flow.Denied || r.Decision == nil || r.Stray != "" && r.Stray != flow.StrayNoEndpoint || isTest(r) {
		return nil
	}
	port := r.Protocol
	if r.Destination.Port != 0 {
		port = fmt.Sprint(r.Destination.Port, "/", r.Protocol)
	}
	if r.IsIPv6() && r.Protocol != "ICMPv6" {
		port += " over IPv6"
	}
	add := func(self flow.Endpoint, peer, message string) {
		if pod, isLocal := findPod(local, self); isLocal {
			all = append(all, denial{r.Time, pod, cmp.Or(self.Workload, pod.Name), r.Source.Namespace, peer, port, printable(message)})
		}
	}
	if r.Source.Owner == nil {
		return nil // an external client
	}
	if r.Source.Pod != "" {
		to, via := describePeer(r.Destination), ""
		if r.ServiceName != "" {
			via = " via Service " + r.ServiceName
		}
		add(r.Source, "to "+peerKey(r.Destination), fmt.Sprintf("Connection to %s on %s%s was denied at %s: %s.", to, port, via, r.Direction, clientReason(r)))
	}
	if r.Direction == flow.Ingress && !r.FromNotice {
		add(r.Destination, "from "+peerKey(r.Source), fmt.Sprintf("Connection from %s on %s was denied at ingress: %s.", describePeer(r.Source), port, reason(r.Decision)))
	}
	return all
}

// isTest reports whether either end is a test pod of one of Kith's commands.
func isTest(r flow.Record) bool {
	isTestPod := func(o *flow.Owner) bool {
		return o != nil && (testNamespace.MatchString(o.Namespace) || o.Labels[testPodLabel] != "")
	}
	return isTestPod(r.Source.Owner) || isTestPod(r.Destination.Owner)
}

// findPod returns the local pod that e refers to. The result has the UID that the kubelet uses, because `kubectl
// describe` finds Events by that UID. For a static pod, it differs from the API object's UID.
func findPod(local []cni.Attachment, e flow.Endpoint) (cni.Pod, bool) {
	i := slices.IndexFunc(local, func(a cni.Attachment) bool {
		return e.Owner != nil && a.Pod.Name == e.Pod && a.Pod.Namespace == e.Namespace && slices.Contains(a.Addresses, e.Address)
	})
	if i < 0 {
		return cni.Pod{}, false
	}
	return local[i].Pod, true
}

func describePeer(e flow.Endpoint) string {
	switch {
	case e.Owner == nil && e.Domain != "":
		return fmt.Sprintf("%s (%s)", e.Domain, e.Address)
	case e.Owner == nil || e.Pod == "":
		return e.String()
	}
	kind, name, _ := strings.Cut(cmp.Or(e.Workload, "Pod/"+e.Pod), "/")
	return kind + " " + e.Namespace + "/" + name
}

// peerKey is like describePeer, but the same for all nodes and for all IPs of a domain.
func peerKey(e flow.Endpoint) string {
	switch {
	case e.Owner == nil && e.Domain != "":
		return e.Domain
	case e.Owner != nil && e.Pod == "":
		return "a node"
	}
	return describePeer(e)
}

// clientReason explains a denial to the client. It does not name the policies that apply to a pod of another namespace,
// because the client's users may not be allowed to read them.
func clientReason(r flow.Record) string {
	if r.Stray == flow.StrayNoEndpoint && r.Policy == "" {
		return "policies match a Service's pods, but it was not forwarded to one; check that the Service has a ready endpoint"
	}
	if r.Destination.DomainExpired {
		return reason(r.Decision) + ", and domain rules do not apply because the pod's DNS answer has expired"
	}
	if r.Direction == flow.Egress || r.Destination.Owner != nil && r.Destination.Namespace == r.Source.Namespace {
		return reason(r.Decision)
	}
	return "the destination's policies do not allow it"
}

func reason(d *flow.Decision) string {
	switch {
	case d.Policy != "" && d.Rule != nil:
		return fmt.Sprintf("rule %d of ClusterNetworkPolicy %s denies it", *d.Rule, d.Policy)
	case len(d.IsolatedBy) > 0:
		return "no rule of NetworkPolicy " + strings.Join(d.IsolatedBy, ", ") + " allows it"
	}
	return "no policy allows it"
}

// maxMessageBytes is the length at which an Event's message is cut. It leaves room for limitNotice within the API
// server's limit of 1,024 bytes.
const maxMessageBytes = 900

// printable shortens a message and removes control characters, because parts of it come from DNS and from other nodes.
func printable(message string) string {
	if len(message) > maxMessageBytes {
		message = strings.ToValidUTF8(message[:maxMessageBytes], "") + "..."
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar {
			return '?'
		}
		return r
	}, message)
}
