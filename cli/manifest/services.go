package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
	"github.com/kithnet/kith/policy/matrix"
)

// Service is a Kubernetes Service with its backend pods. Policies never match a Service's IPs, because nodes apply DNAT
// before they evaluate policies.
type Service struct {
	Name      string // namespace/name
	Addresses []netip.Addr
	Pods      []string // names of the backend pods
}

// serviceManifest holds the fields of a Service that are needed here. Services do not affect verdicts, so invalid ones
// are ignored.
type serviceManifest struct {
	Metadata struct {
		Namespace string `yaml:"namespace"`
		Name      string `yaml:"name"`
	} `yaml:"metadata"`
	Spec struct {
		Selector     map[string]string `yaml:"selector"`
		ClusterIP    string            `yaml:"clusterIP"`
		ClusterIPs   []string          `yaml:"clusterIPs"`
		ExternalIPs  []string          `yaml:"externalIPs"`
		ExternalName string            `yaml:"externalName"`
		Ports        []struct {
			Protocol   string `yaml:"protocol"`
			Port       uint16 `yaml:"port"`
			TargetPort string `yaml:"targetPort"`
		} `yaml:"ports"`
	} `yaml:"spec"`
	Status struct {
		LoadBalancer struct {
			Ingress []struct {
				IP string `yaml:"ip"`
			} `yaml:"ingress"`
		} `yaml:"loadBalancer"`
	} `yaml:"status"`
}

func (r *reader) readService(src sourceObject) (evaluated bool) {
	r.notes.ignoredKinds["Service"]++
	var s serviceManifest
	if err := src.node.Decode(&s); err != nil {
		return containsPlaceholder(src.node) // placeholderChanges accounts for such a Service
	}
	s.Metadata.Namespace = cmp.Or(s.Metadata.Namespace, r.decoder.defaultNamespace)
	r.objects.services = append(r.objects.services, s)
	return true
}

// resolveServices returns the Services, each with its IPs and those of the pods in endpoints that back it. IPs that
// also belong to a node are left out, and so are Services that have no other IP.
func (o *objectSet) resolveServices(endpoints []matrix.Endpoint) []Service {
	var out []Service
	byLabel := labelindex.Pods{}
	for i, e := range endpoints {
		byLabel.Add(i, e.Namespace, e.Labels)
	}
	for _, s := range o.services {
		found := Service{Name: s.Metadata.Namespace + "/" + s.Metadata.Name}
		all := append([]string{s.Spec.ClusterIP}, slices.Concat(s.Spec.ClusterIPs, s.Spec.ExternalIPs)...)
		for _, ingress := range s.Status.LoadBalancer.Ingress {
			all = append(all, ingress.IP)
		}
		for _, text := range all {
			if a, err := netip.ParseAddr(text); err == nil && !o.isNodeIP(a.Unmap()) {
				found.Addresses = append(found.Addresses, a.Unmap())
			}
		}
		selector := labels.SelectorFromSet(s.Spec.Selector)
		for _, i := range byLabel.Candidates(s.Metadata.Namespace, selector) {
			if e := endpoints[i]; len(s.Spec.Selector) > 0 && selector.Matches(labels.Set(e.Labels)) {
				found.Pods = append(found.Pods, e.Name)
			}
		}
		if len(found.Addresses) > 0 {
			out = append(out, found)
		}
	}
	slices.SortFunc(out, func(a, b Service) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func (o *objectSet) isNodeIP(a netip.Addr) bool {
	return slices.ContainsFunc(o.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.AllIPs(), a) })
}
