package lint

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// Input holds the policies, and the objects that declare connections.
type Input struct {
	// Cluster has only the Namespaces whose labels are known. Workloads replaces its pods.
	Cluster    policy.Cluster
	Policies   map[policy.Name]PolicySource
	Workloads  []Workload
	Services   []Service
	Backends   []BackendRef
	Frontends  []frontend.Port
	ConfigMaps map[Object][]Address
	// PolicyDirectories maps a policy to the directory for a new policy that must be applied with it. If the map is
	// nil, the directory of the policy's file is used.
	PolicyDirectories map[policy.Name]string
	// SkippedBackends holds the backends with IsSkipped, which Backends omits.
	SkippedBackends []BackendRef
	// IngressClasses has the controller of each IngressClass. The default class also has the key "".
	IngressClasses map[string]string
	// IgnoreAnnotations has the value of IgnoreKey for each object with that annotation.
	IgnoreAnnotations map[Object]string
	// PodGenerators lists, by namespace, the charts and custom resources that may create pods which the input lacks.
	PodGenerators map[string][]PodGenerator
	// ChartNamespaces is the set of namespaces with a chart that is not rendered. Its pods may come with their own
	// policies.
	ChartNamespaces map[string]bool
	// ChartValues has the addresses in the values of those charts, by namespace.
	ChartValues  map[string][]Address
	CNPGClusters []CNPGCluster
	Roles        map[Object][]Object // by ServiceAccount
	// PassiveRoles is the set of roles that permit no request, and of Roles that only read ConfigMaps and Secrets, which
	// many such pods only mount. TokenlessAccounts is the set of ServiceAccounts that mount no token by default.
	PassiveRoles, TokenlessAccounts map[Object]bool
	// Endpoints holds the endpoints that are not pods, by Service.
	Endpoints map[Object][]ServiceEndpoint
	// ClusterHosts is the set of host names and IPs that lead into the cluster, such as those of Ingresses.
	ClusterHosts    map[string]bool
	ForeignPolicies []ForeignPolicy
	PluginEvidence  PluginEvidence
	// ForeignPolicyCount counts the policies of other plugins, including those that have no entry in ForeignPolicies.
	ForeignPolicyCount int
	// HasUnreadForeignPolicies means that another plugin may have policies which could not be read.
	HasUnreadForeignPolicies bool
	// UnreadInputs describes the input that could not be read.
	UnreadInputs []string
	// HasUnreadObjects means that UnreadInputs includes something that appears to contain API objects.
	HasUnreadObjects bool
	// OnlyNamespace, if set, limits the report to the findings that involve this namespace.
	OnlyNamespace string
}

func (in Input) hasActiveRole(account Object) bool {
	return slices.ContainsFunc(in.Roles[account], func(role Object) bool { return !in.PassiveRoles[role] })
}

// IsEmpty reports whether the input has no policy and no pod, and no evidence of one in what was not read.
func (in Input) IsEmpty() bool {
	return len(in.Policies)+len(in.Workloads)+len(in.PodGenerators)+len(in.ForeignPolicies) == 0 && !in.HasUnreadObjects
}

// Object identifies an API object.
type Object struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

func (o Object) String() string {
	return o.Kind + " " + strings.TrimPrefix(o.Namespace+"/"+o.Name, "/")
}

// Location is a line of an object's manifest. An object from a cluster has no file or line.
type Location struct {
	Object Object `json:"object"`
	File   string `json:"file,omitempty"`
	Line   int    `json:"line,omitempty"`
}

// PolicySource has the parts of a policy's manifest that policy.Policy omits.
type PolicySource struct {
	// Locate returns the location of a field, such as spec.ingress[0].
	Locate func(field string) Location
	// InactiveRules holds the rules whose direction is not in policyTypes.
	InactiveRules map[policy.Direction]policy.Rules
	// NullLabels has the paths of the selector labels whose value is null.
	NullLabels []string
	// EmptyLists has the paths of the empty from, to and ports lists, and of the rules and ports that are null.
	EmptyLists []string
	Labels     labels.Set // of the policy itself
	// LacksNamespace means that the manifest leaves the namespace to kubectl.
	LacksNamespace bool
}

// Workload is a pod that represents the equally labeled pods of its controller.
type Workload struct {
	Location
	Pod            identity.Pod
	HasRealIP      bool // otherwise the pod's IPs, if any, are placeholders
	HostNetwork    bool
	Finished       bool
	CustomDNS      bool          // the pod does not depend on the cluster's DNS servers
	Ports          []policy.Port // the container ports, by number
	Addresses      []Address     // from the environment and the arguments
	ConfigMaps     []ConfigMapUse
	OverriddenKeys []ConfigMapUse // the keys that a variable in env replaces
	Replicated     bool
	NodeIP         string
	// ServiceAccount is empty if the pod refuses its token. MountsToken means that it asks for the token.
	ServiceAccount string
	MountsToken    bool
}

// PodGenerator is a chart or custom resource that may create pods.
type PodGenerator struct {
	Object
	// IsInstaller is set if the resource applies manifests from elsewhere, so that its pods may have any labels.
	IsInstaller bool
	// IsUnread means that the generator is no resource, but stands for files that were not read.
	IsUnread bool
	// LabelSubstrings are lowercase. Unless IsInstaller is set, the labels of its pods probably contain one of them.
	LabelSubstrings []string
	// Labels are the resource's own, which many operators copy to its pods.
	Labels labels.Set
}

// CNPGClusterLabel is the label whose value, on each pod of a CNPGCluster, is the cluster's name.
const CNPGClusterLabel = "cnpg.io/cluster"

// CNPGCluster is a CloudNativePG Cluster.
type CNPGCluster struct {
	Location
	Labels     labels.Set // of its pods
	Replicated bool
}

// ConfigMapUse is a pod's reference to one key of a ConfigMap, or to all keys if Key is empty.
type ConfigMapUse struct{ Name, Key string }

// Service is a Kubernetes Service.
type Service struct {
	Location
	Labels, Selector labels.Set
	ClusterIP        string
	Ports            []ServicePort
}

// ServicePort maps a Service's port to a port of its pods.
type ServicePort struct {
	Name   string
	Number uint16
	Target policy.Port
}

// ServiceEndpoint is an address of an Endpoints object or an EndpointSlice, with one of its ports.
type ServiceEndpoint struct {
	IP       netip.Addr
	PortName string
	Port     policy.Port
}

// BackendRef is a port that an object, such as an Ingress, tells an unknown client to connect to.
type BackendRef struct {
	Location
	DenialCode     Code
	Namespace      string // empty for all namespaces
	IsLoadBalancer bool   // the clients are outside the cluster
	IsForTraefik   bool
	// Class names the IngressClass, the Gateway or the API group of a route. It is empty for the default IngressClass.
	Class string
	// HasOtherGateways is set if the route also belongs to a Gateway that Class does not name.
	HasOtherGateways bool
	// Only one of Service, Services and Pods is set. Port is a port of the pods or of the Services.
	Service        string
	Services, Pods labels.Selector
	Port           policy.Port
	// IsContainerPort means that Port applies only to the pods that declare it, even if Services selects them.
	IsContainerPort bool
	// IsSkipped means that the clients, the target or the port are unknown.
	IsSkipped bool
}

// ForeignPolicy is a policy that Kith cannot evaluate. It may allow connections of its pods in one direction.
type ForeignPolicy struct {
	Object    Object
	Namespace string // empty for all namespaces
	// Namespaces and Pods may select more than the policy does. Namespaces is nil if it adds no condition.
	Namespaces, Pods labels.Selector
	Direction        policy.Direction
	// File is set if the policy is in a file that was skipped. Object may then be incomplete.
	File       string
	OnlyHosts  bool // none of its destinations is a pod
	OnlyDenies bool // it may isolate its pods, but has no rule that allows
}

func (f ForeignPolicy) String() string {
	if f.File != "" {
		return "the skipped file " + f.File
	}
	return f.Object.String()
}

// WithPolicies returns the input as it would be after applying the policies of another input.
func (in Input) WithPolicies(from Input, now time.Time) Input {
	isReplaced := func(p policy.Policy) bool { return from.Policies[p.Key()].Locate != nil }
	c := in.Cluster.AllEnforced()
	c.Policies = append(slices.DeleteFunc(c.Policies, isReplaced), from.Cluster.AllEnforced().Policies...)
	slices.SortFunc(c.Policies, func(a, b policy.Policy) int { return strings.Compare(a.Key().String(), b.Key().String()) })
	in.Cluster = c.SeparateUnenforced(now)
	in.Policies, in.IgnoreAnnotations = maps.Clone(in.Policies), maps.Clone(in.IgnoreAnnotations)
	for name, source := range from.Policies {
		object := source.Locate("").Object
		in.Policies[name], in.IgnoreAnnotations[object] = source, from.IgnoreAnnotations[object]
	}
	return in
}
