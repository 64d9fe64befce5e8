// Package names parses the names that users give to pods, workloads, Services, nodes and addresses, and resolves them.
//
// Parse takes a name's text and a command's Syntax, and returns a Name. Name.Matches and Catalog compare it with
// Objects, which may come from the API server, manifests or flow records.
//
// Invariants:
//   - A name that includes its namespace and kind, such as shop/deploy/web, has the same meaning in every Syntax.
//   - The result of Name.String is such a name, if the Name has a namespace and a specific kind.
//
// Out of scope: reading objects (cli/internal/lookup) and ports.
package names

import (
	"cmp"
	"net/netip"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// Kind is what a name refers to. The kinds of API objects are spelled as in the API.
type Kind string

// The kinds of API objects.
const (
	Namespace   Kind = "Namespace"
	Node        Kind = "Node"
	Pod         Kind = "Pod"
	Service     Kind = "Service"
	Deployment  Kind = "Deployment"
	StatefulSet Kind = "StatefulSet"
	DaemonSet   Kind = "DaemonSet"
	ReplicaSet  Kind = "ReplicaSet"
	Job         Kind = "Job"
	CronJob     Kind = "CronJob"
)

// The kinds that are not API objects.
const (
	Workload Kind = "workload" // a controller of any kind
	Labels   Kind = "labels"   // the pods that a label selector matches
	IP       Kind = "IP"
	CIDR     Kind = "CIDR"
	Domain   Kind = "domain"
	Host     Kind = "host" // a pod, Service or domain, whichever exists
)

// kindSpelling is a kind's abbreviation and API group.
type kindSpelling struct {
	kind         Kind
	short, group string
}

func kindSpellings() []kindSpelling {
	return []kindSpelling{
		{Pod, "po", ""}, {Service, "svc", ""}, {Node, "no", ""}, {Deployment, "deploy", "apps"}, {StatefulSet, "sts", "apps"},
		{DaemonSet, "ds", "apps"}, {ReplicaSet, "rs", "apps"}, {Job, "job", "batch"}, {CronJob, "cj", "batch"},
	}
}

// ParseKind returns the kind for one of kubectl's spellings, such as deploy, Deployments or deployment.apps, or "".
func ParseKind(word string) Kind {
	word, group, hasGroup := strings.Cut(strings.ToLower(word), ".")
	for _, s := range kindSpellings() {
		singular := strings.ToLower(string(s.kind))
		if (word == s.short || word == singular || word == singular+"s") && (!hasGroup || group != "" && group == s.group) {
			return s.kind
		}
	}
	return ""
}

// short returns the spelling of k in names, such as deploy.
func (k Kind) short() string {
	for _, s := range kindSpellings() {
		if s.kind == k && k != Pod && k != Node && k != CronJob {
			return s.short
		}
	}
	return strings.ToLower(string(k))
}

// Group returns the API group of k.
func (k Kind) Group() string {
	for _, s := range kindSpellings() {
		if s.kind == k {
			return s.group
		}
	}
	return ""
}

// IsWorkload reports whether k is a controller of pods.
func (k Kind) IsWorkload() bool { return k == Workload || k.Group() != "" }

// IsNamespaced reports whether names of kind k are relative to a namespace.
func (k Kind) IsNamespaced() bool {
	return k == Pod || k == Service || k == Labels || k == Host || k.IsWorkload()
}

// Name is a parsed name. Namespace and Name may contain the wildcard *.
type Name struct {
	Text string // the user's input
	Kind Kind
	// Namespace is empty if the text has none, and then matches every namespace. For the kind Namespace, it equals
	// Name.
	Namespace string
	// Name is the name of an object or domain. For the kind Workload, it may be a pattern for KIND/NAME.
	Name     string
	Selector labels.Selector // set for the kind Labels
	Addr     netip.Addr      // set for the kind IP
	Prefix   netip.Prefix    // set for the kind CIDR
}

// WithDefaultNamespace returns n with a default for its namespace.
func (n Name) WithDefaultNamespace(namespace string) Name {
	if n.Kind.IsNamespaced() {
		n.Namespace = cmp.Or(n.Namespace, namespace)
	}
	return n
}

// HasWildcard reports whether n's namespace or name contains *.
func (n Name) HasWildcard() bool { return strings.Contains(n.Namespace+n.Name, "*") }

// SingleNamespace returns n's namespace, or "" if n has none or can match several.
func (n Name) SingleNamespace() string {
	if strings.Contains(n.Namespace, "*") {
		return ""
	}
	return n.Namespace
}

// String returns the shortest unambiguous form of n.
func (n Name) String() string {
	qualifier := ""
	if n.Namespace != "" {
		qualifier = n.Namespace + "/"
	}
	switch n.Kind {
	case IP:
		return n.Addr.String()
	case CIDR:
		return n.Prefix.String()
	case Namespace, Domain:
		return n.Name
	case Labels:
		return qualifier + n.Selector.String()
	case Workload, Host:
		return qualifier + n.Name
	case Pod:
		if ParseKind(n.Namespace) == "" {
			return qualifier + n.Name
		}
	}
	return qualifier + n.Kind.short() + "/" + n.Name
}
