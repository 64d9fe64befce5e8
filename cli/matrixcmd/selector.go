package matrixcmd

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// Selectors is the value of a repeatable flag that selects pods or IP addresses.
type Selectors []string

func (se *Selectors) String() string { return strings.Join(*se, " ") }

// Type returns the placeholder for the flag's value in help text.
func (se *Selectors) Type() string { return "pods" }

// Set adds a comma-separated list of selectors. A label selector is added whole, because it may itself contain commas.
func (se *Selectors) Set(s string) error {
	if strings.ContainsAny(s, "=!() ") {
		*se = append(*se, s)
		return nil
	}
	for _, part := range strings.Split(s, ",") {
		if part == "" {
			return fmt.Errorf("%q has an empty part", s)
		}
		*se = append(*se, part)
	}
	return nil
}

// endpoints returns the endpoints that match any of the selectors, or all pods if there are no selectors.
func (se Selectors) endpoints(found manifest.Manifests) ([]matrix.Endpoint, error) {
	if len(se) == 0 {
		return found.Endpoints, nil
	}
	var out []matrix.Endpoint
	seen := map[string]bool{}
	for _, text := range se {
		selected, err := selectEndpoints(text, found)
		if err != nil {
			return nil, err
		}
		for _, e := range selected {
			if !seen[e.Name] {
				seen[e.Name] = true
				out = append(out, e)
			}
		}
	}
	return out, nil
}

// selectEndpoints returns the endpoints that one selector matches. A name without a namespace matches in all of them.
func selectEndpoints(text string, found manifest.Manifests) ([]matrix.Endpoint, error) {
	n, err := names.Parse(text, names.Syntax{UnqualifiedKind: names.Namespace, IsNamespace: found.Catalog.HasNamespace})
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s: %w", text, err)
	case n.Kind == names.IP:
		e, err := endpointForIP(n.Addr, found)
		return []matrix.Endpoint{e}, err
	case namesAPIServer(n, found.Catalog):
		return []matrix.Endpoint{matrix.APIServerEndpoint(found.Cluster)}, nil
	case n.Kind == names.Domain && !n.HasWildcard():
		return []matrix.Endpoint{matrix.DomainEndpoint(policy.Domain(n.Name))}, nil
	case n.Kind == names.Domain:
		n = names.Name{Kind: names.Pod, Name: text}
	case n.Kind != names.Namespace && !n.Kind.IsNamespaced():
		return nil, fmt.Errorf("%s: a matrix shows only pods, IP addresses, domains and the API server", text)
	}
	pods, err := found.Catalog.Pods(n)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", text, err)
	}
	selected := map[string]bool{}
	for _, p := range pods {
		selected[p.Namespace+"/"+p.Name] = true
	}
	if out := slices.DeleteFunc(slices.Clone(found.Endpoints), func(e matrix.Endpoint) bool { return !selected[e.Name] }); len(out) > 0 {
		return out, nil
	}
	e, err := hostNetworkPod(text, found)
	return []matrix.Endpoint{e}, err
}

// hostNetworkPod returns the endpoint of the named hostNetwork pod.
func hostNetworkPod(name string, found manifest.Manifests) (matrix.Endpoint, error) {
	for _, e := range found.HostNetworkEndpoints {
		if e.Name == name && len(e.Addresses) == 0 {
			return e, fmt.Errorf("%s: uses hostNetwork, and its node's IP is unknown", name)
		} else if e.Name == name {
			return e, nil
		}
	}
	return matrix.Endpoint{}, fmt.Errorf("%s: there is no such pod", name)
}

// endpointForIP returns the pod that has IP a, or else an external endpoint. It rejects a Service IP, because policies
// see only the backend pods' IPs, and a verdict for the Service IP would be misleading.
func endpointForIP(a netip.Addr, found manifest.Manifests) (matrix.Endpoint, error) {
	for _, e := range found.Endpoints {
		if slices.Contains(e.Addresses, a) || slices.Contains(e.ReplicaAddresses, a) {
			e.Addresses, e.ReplicaAddresses = []netip.Addr{a}, nil
			return e, nil
		}
	}
	for _, s := range found.Services {
		if slices.Contains(s.Addresses, a) && len(s.Pods) == 0 {
			return matrix.Endpoint{}, fmt.Errorf("%s: belongs to Service %s; policies apply to its backend pods, which are not in the manifests", a, s.Name)
		} else if slices.Contains(s.Addresses, a) {
			return matrix.Endpoint{}, fmt.Errorf("%s: belongs to Service %s; policies apply to its backend pods and target ports: use %s", a, s.Name, output.Abbreviate(s.Pods))
		}
	}
	return matrix.Endpoint{Name: a.String(), Addresses: []netip.Addr{a}}, nil
}

// Ports is the value of a flag that takes a comma-separated list of ports.
type Ports []matrix.Port

func (po *Ports) String() string {
	words := make([]string, len(*po))
	for i, p := range *po {
		words[i] = p.String()
	}
	return strings.Join(words, ", ")
}

// Type returns the placeholder for the flag's value in help text.
func (po *Ports) Type() string { return "ports" }

// Set adds a comma-separated list of ports, skipping duplicates.
func (po *Ports) Set(s string) error {
	for _, word := range strings.Split(s, ",") {
		p, err := matrix.ParsePort(word)
		if err != nil {
			return err
		}
		if !slices.Contains(*po, p) {
			*po = append(*po, p)
		}
	}
	return nil
}

// Namespaces returns the namespaces that the user must be able to read for the query. It returns nil if the query needs
// all namespaces.
func (q *Query) Namespaces() (all []string) {
	for _, text := range slices.Concat(q.From, q.To) {
		namespace, _, _ := strings.Cut(text, "/")
		n, _ := names.Parse(text, names.Syntax{UnqualifiedKind: names.Namespace}) // selectEndpoints reports an invalid name
		if len(validation.IsDNS1123Label(namespace)) == 0 && !namesAPIServer(n, names.Catalog{}) {
			all = append(all, namespace)
		}
	}
	if len(all) == 0 && q.Namespace != "" {
		return []string{q.Namespace}
	}
	return all
}

// LookUpNames gives each KIND/NAME in a query of a cluster the default namespace, and returns the Services among the
// names, which a snapshot does not include.
func (q *Query) LookUpNames(ctx context.Context, r lookup.Resolver) (all []names.ServiceSpec, err error) {
	for _, selectors := range []Selectors{q.From, q.To} {
		for i, text := range selectors {
			n, err := r.Parse(ctx, text, names.Syntax{UnqualifiedKind: names.Namespace}, names.Catalog{})
			if err != nil {
				return nil, err
			}
			if n.Kind.IsNamespaced() && n.Kind != names.Labels && n.Namespace == "" {
				n = n.WithDefaultNamespace(cmp.Or(r.Namespace, "*"))
				selectors[i] = n.String()
			}
			known, err := r.WithServices(ctx, n, names.Catalog{})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", text, err)
			}
			all = append(all, known.Services...)
		}
	}
	return all, nil
}
