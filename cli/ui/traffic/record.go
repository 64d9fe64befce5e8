package traffic

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// Record is a flow record or a history entry as the page shows it.
type Record struct {
	Time      time.Time      `json:"time"`
	FirstSeen time.Time      `json:"firstSeen,omitzero"` // set only for a history entry
	Direction flow.Direction `json:"end,omitempty"`
	Verdict   flow.Verdict   `json:"verdict,omitempty"`
	Client    string         `json:"client,omitempty"`
	Server    string         `json:"server,omitempty"`
	Service   string         `json:"service,omitempty"`
	Port      string         `json:"port,omitempty"`
	// Reason names the deciding policies. In a loss record, which has no verdict, it says what is missing.
	Reason      string       `json:"reason,omitempty"`
	Audit       flow.Verdict `json:"audit,omitempty"`
	AuditReason string       `json:"auditReason,omitempty"`
	// Subject is the workload that the policies in audit mode select, as namespace/kind/name.
	Subject  string   `json:"subject,omitempty"`
	Count    uint64   `json:"count,omitempty"`
	Question Question `json:"question,omitzero"`
}

// Question asks why a connection has a verdict. From and To are arguments of `kith why`, if [IsTraceable] holds.
type Question struct {
	From    string       `json:"from"`
	To      string       `json:"to"`
	Verdict flow.Verdict `json:"verdict"`
}

// Describe returns r as the page shows it.
func Describe(r *flow.Record) Record {
	if r.Lost > 0 {
		return Record{Time: r.Time, Reason: fmt.Sprintf("%s: %d records are missing: %s", r.Node, r.Lost, r.LossCause)}
	}
	out := Record{
		Time: r.Time, Direction: r.Direction, Verdict: r.Verdict, Client: nameOf(r.Source), Server: nameOf(r.Destination), Service: r.ServiceName,
		Port: rowOf(r).portName(), Reason: reasonOf(r.Decision), Count: r.Count, Question: questionOf(r),
	}
	if r.Summary != nil {
		out.FirstSeen, out.Count = r.Summary.First, 0
	}
	if r.Audit != nil {
		out.Audit, out.AuditReason = r.Audit.Verdict, reasonOf(&r.Audit.Decision)
		subject := r.Destination
		if r.Direction == flow.Egress {
			subject = r.Source
		}
		out.Subject = subject.PodNamespace() + "/" + workloadOf(subject)
	}
	return out
}

func reasonOf(d *flow.Decision) string {
	switch {
	case d == nil:
		return ""
	case d.Policy != "":
		return "by " + d.Policy
	case len(d.IsolatedBy) > 0:
		return "no rule of " + strings.Join(d.IsolatedBy, ", ") + " allows it"
	}
	return d.Reason
}

// workloadOf returns the kind/name of a pod's workload, or "" if e is no pod.
func workloadOf(e flow.Endpoint) string {
	if e.QualifiedPodName() == "" {
		return ""
	}
	return cmp.Or(e.Workload, "Pod/"+e.Pod)
}

func nameOf(e flow.Endpoint) string {
	switch {
	case e.Summary != nil && workloadOf(e) != "":
		_, name, _ := strings.Cut(workloadOf(e), "/")
		return e.Namespace + "/" + name
	case e.Summary != nil:
		return e.String()
	case e.APIServer && workloadOf(e) == "":
		return fmt.Sprintf("API server (%s)", e)
	case e.Domain != "":
		return fmt.Sprintf("%s (%s)", e.Domain, e)
	}
	return e.String()
}

func questionOf(r *flow.Record) Question {
	port := fmt.Sprintf("%d/%s", r.Destination.Port, r.Protocol)
	if strings.HasPrefix(r.Protocol, "ICMP") {
		port = "icmp"
	}
	return Question{From: cmp.Or(targetOf(r.Source), nameOf(r.Source)), To: cmp.Or(targetOf(r.Destination), nameOf(r.Destination)) + ":" + port, Verdict: r.Verdict}
}

// IsTraceable reports whether r identifies one client, server and port.
func IsTraceable(r *flow.Record) bool {
	return targetOf(r.Source) != "" && targetOf(r.Destination) != "" && (r.Summary == nil || !r.Summary.Scan)
}

// targetOf returns e as an argument of `kith why`, or "" if e represents several pods, nodes or IPs.
func targetOf(e flow.Endpoint) (target string) {
	switch {
	case workloadOf(e) != "" && e.Summary != nil:
		target = e.Namespace + "/" + e.Workload
	case workloadOf(e) != "":
		target = names.Object{Kind: names.Pod, Namespace: e.Namespace, Name: e.Pod}.String() // a namespace may be spelled like a kind
	case e.Owner != nil:
		target = "node/" + e.Node
	case e.Summary != nil && (len(e.Summary.CIDRs) == 0 || !e.Summary.CIDRs[0].IsSingleIP()):
		return "" // the first IP of a wider CIDR may never have been a peer
	default:
		target = strings.TrimSuffix(netip.AddrPortFrom(e.Address, 0).String(), ":0")
	}
	if strings.Contains(target, history.Wildcard) {
		return ""
	}
	return target
}

// The groups of the map that are not namespaces. Only their names have a space.
const (
	externalClients = "external clients"
	externalServers = "external servers"
	clusterNodes    = "cluster nodes"
	controlPlane    = "control plane"
	unidentified    = "unidentified peers"
)

// box is a workload, node, domain or IP on the map.
type box struct {
	group, name string
	isDomain    bool
}

func (b box) String() string { return b.group + "|" + b.name }

// boxOf returns the box of one end. externalGroup is the group for an end outside the cluster.
func boxOf(e flow.Endpoint, externalGroup string) box {
	switch {
	case workloadOf(e) != "":
		return box{group: e.Namespace, name: workloadOf(e)}
	case e.APIServer && (externalGroup == externalServers || e.Summary != nil):
		// A live client with the API server's IP can be any process on its node.
		return box{group: controlPlane, name: "API server"}
	case e.Owner != nil && e.Node == history.Wildcard:
		return box{group: clusterNodes, name: "(several)"}
	case e.Owner != nil:
		return box{group: clusterNodes, name: e.Node}
	case e.Domain != "":
		return box{group: externalGroup, name: e.Domain, isDomain: true}
	case e.Summary != nil && e.Summary.Unidentified:
		return box{group: unidentified, name: e.String()}
	}
	return box{group: externalGroup, name: e.String()}
}

// rowKey identifies a connection between two boxes.
type rowKey struct {
	client, server box
	port           uint16
	protocol       string
	isIPv6, isScan bool
}

func rowOf(r *flow.Record) rowKey {
	return rowKey{
		client: boxOf(r.Source, externalClients), server: boxOf(r.Destination, externalServers),
		port: r.Destination.Port, protocol: r.Protocol, isIPv6: r.IsIPv6(), isScan: r.Summary != nil && r.Summary.Scan,
	}
}

func (k rowKey) portName() string {
	protocol := flow.Total{Protocol: k.protocol, IPv6: k.isIPv6}.ProtocolText()
	switch {
	case k.port != 0:
		return fmt.Sprintf("%d/%s", k.port, protocol)
	case k.isScan:
		return protocol + " scan"
	}
	return protocol
}
