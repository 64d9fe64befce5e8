package whycmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/why"
)

// objectSelection collects the objects that one connection depends on: its pods with their namespaces and policies, its
// Service, and the nodes. It never lists all pods.
type objectSelection struct {
	client        *cluster.Client
	nodes         []corev1.Node
	pods          map[string]corev1.Pod // keyed by NAMESPACE/NAME
	runningPodIPs map[netip.Addr]bool   // IPs of the selected pods that are running
	services      map[string]corev1.Service
	endpoints     []discoveryv1.EndpointSlice
}

func newSelection(ctx context.Context, client *cluster.Client) (*objectSelection, error) {
	s := &objectSelection{client: client, pods: map[string]corev1.Pod{}, runningPodIPs: map[netip.Addr]bool{}, services: map[string]corev1.Service{}}
	return s, forEachObject(ctx, cluster.Nodes, client.API.CoreV1().Nodes().List, metav1.ListOptions{}, func(n *corev1.Node) error {
		s.nodes = append(s.nodes, cluster.TrimNode(n))
		return nil
	})
}

// forEachObject calls visit for the objects that match selector. It takes a typed client's List method, because typed
// clients use protocol buffers, which are much cheaper to decode than JSON.
func forEachObject[L, T runtime.Object](ctx context.Context, r cluster.Resource, list func(context.Context, metav1.ListOptions) (L, error), selector metav1.ListOptions, visit func(T) error) error {
	return cluster.EachItem(ctx, func(ctx context.Context, o metav1.ListOptions) (L, error) {
		page, err := list(ctx, o)
		return page, cluster.RequestError("list", r, err)
	}, selector, visit)
}

func byField(field, value string) metav1.ListOptions {
	return metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(field, value).String()}
}

func byName(name string) metav1.ListOptions { return byField("metadata.name", name) }

func byLabels(set labels.Set) metav1.ListOptions {
	return metav1.ListOptions{LabelSelector: set.String()}
}

// addTarget adds every object that the endpoint t might refer to.
func (s *objectSelection) addTarget(ctx context.Context, t why.Target, port why.Port) (err error) {
	switch {
	case len(t.ResolvedIPs) > 0:
		return s.addAddresses(ctx, t.ResolvedIPs, port)
	case t.Address.IsValid():
		return s.addAddresses(ctx, []netip.Addr{t.Address}, port)
	case t.Kind == "Node":
		return s.addNodePort(ctx, t.Name, port)
	case t.Kind == "Pod":
		return s.addPods(ctx, t.Namespace, byName(t.Name), nil)
	case t.Kind == "Service":
		err = s.addServices(ctx, t.Namespace, byName(t.Name), nil)
	case t.Kind != "":
		return s.addWorkload(ctx, t)
	default:
		err = cmp.Or(s.addPods(ctx, t.Namespace, byName(t.Name), nil), s.addServices(ctx, t.Namespace, byName(t.Name), nil))
		if parts := strings.Split(t.Name, "."); err == nil && len(parts) == 2 {
			err = s.addServices(ctx, parts[1], byName(parts[0]), nil)
		}
	}
	return err
}

// addPods adds the pods that match selector. If keep is not nil, it adds only the pods for which keep returns true.
func (s *objectSelection) addPods(ctx context.Context, namespace string, selector metav1.ListOptions, keep func(why.Pod) bool) error {
	return forEachObject(ctx, cluster.Pods.In(namespace), s.client.API.CoreV1().Pods(namespace).List, selector, func(o *corev1.Pod) error {
		if p := convertPod(o); keep == nil || keep(p) {
			s.pods[p.String()] = cluster.TrimPod(o)
			for _, a := range p.Addresses {
				s.runningPodIPs[a] = s.runningPodIPs[a] || p.UnreachableReason == ""
			}
		}
		return nil
	})
}

// addServices adds Services with their EndpointSlices and pods.
func (s *objectSelection) addServices(ctx context.Context, namespace string, selector metav1.ListOptions, keep func(why.Service) bool) error {
	return forEachObject(ctx, cluster.Services.In(namespace), s.client.API.CoreV1().Services(namespace).List, selector, func(o *corev1.Service) error {
		service := convertService(o, nil)
		if _, added := s.services[service.String()]; added || keep != nil && !keep(service) {
			return nil
		}
		s.services[service.String()] = *o
		if len(o.Spec.Selector) > 0 {
			if err := s.addPods(ctx, o.Namespace, byLabels(o.Spec.Selector), nil); err != nil {
				return err
			}
		}
		owned := byLabels(labels.Set{discoveryv1.LabelServiceName: o.Name})
		list := s.client.API.DiscoveryV1().EndpointSlices(o.Namespace).List
		return forEachObject(ctx, cluster.EndpointSlices.In(o.Namespace), list, owned, func(slice *discoveryv1.EndpointSlice) error {
			s.endpoints = append(s.endpoints, *slice)
			for _, b := range convertService(o, []discoveryv1.EndpointSlice{*slice}).Backends {
				if err := s.addPodsWithIP(ctx, b.Address); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// addAddresses adds the pods and Services that a connection to one of the IPs might reach.
func (s *objectSelection) addAddresses(ctx context.Context, all []netip.Addr, port why.Port) (err error) {
	for _, a := range all {
		if node := s.nodeWithIP(a); node != "" {
			err = s.addNodePort(ctx, node, port)
		} else {
			err = s.addPodsWithIP(ctx, a)
		}
		if err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(all, func(a netip.Addr) bool { return !s.runningPodIPs[a] || s.nodeWithIP(a) != "" }) {
		return nil
	}
	return s.addServices(ctx, "", metav1.ListOptions{}, func(o why.Service) bool {
		return slices.ContainsFunc(all, func(a netip.Addr) bool { return slices.Contains(o.ClusterIPs, a) || slices.Contains(o.ExternalIPs, a) })
	})
}

// addNodePort adds the possible destinations of a connection to a port of a node: that node's pods with such a
// hostPort, and the Services with such a NodePort, or with such a port on an external IP.
func (s *objectSelection) addNodePort(ctx context.Context, node string, port why.Port) error {
	if port.Number == 0 {
		return nil
	}
	return cmp.Or(
		s.addPods(ctx, "", byField("spec.nodeName", node), func(p why.Pod) bool {
			return slices.ContainsFunc(p.HostPorts, func(h why.HostPort) bool { return h.Number == port.Number })
		}),
		s.addServices(ctx, "", metav1.ListOptions{}, func(o why.Service) bool {
			return slices.ContainsFunc(o.Ports, func(p why.ServicePort) bool {
				return p.NodePort == port.Number || p.Number == port.Number && len(o.ExternalIPs) > 0
			})
		}))
}

// addPodsWithIP adds the pods that have IP a. If a is in a node's pod CIDR, it lists that node's pods instead of using
// the field selector status.podIP, which matches only a pod's first IP.
func (s *objectSelection) addPodsWithIP(ctx context.Context, a netip.Addr) error {
	if s.runningPodIPs[a] || s.nodeWithIP(a) != "" {
		return nil
	}
	selector := byField("status.podIP", a.String())
	for _, n := range s.nodes {
		for _, text := range n.Spec.PodCIDRs {
			if cidr, err := netip.ParsePrefix(text); err == nil && cidr.Contains(a) {
				selector = byField("spec.nodeName", n.Name)
			}
		}
	}
	return s.addPods(ctx, "", selector, func(p why.Pod) bool { return slices.Contains(p.Addresses, a) })
}

func (s *objectSelection) nodeWithIP(a netip.Addr) string {
	for _, n := range s.nodes {
		if slices.ContainsFunc(n.Status.Addresses, func(own corev1.NodeAddress) bool { return own.Address == a.String() }) || slices.Contains(secondaryAddresses(n), a) {
			return n.Name
		}
	}
	return ""
}

// snapshot reads the Namespaces and policies that apply to the selected pods, and returns them together with all
// selected objects.
func (s *objectSelection) snapshot(ctx context.Context) (out cluster.Snapshot, err error) {
	var namespaces []corev1.Namespace
	var policies []cluster.Resource
	pods := sortedValues(s.pods)
	for _, p := range pods {
		if r := cluster.NetworkPolicies.In(p.Namespace); !slices.Contains(policies, r) {
			policies = append(policies, r)
			add := func(n *corev1.Namespace) error {
				n.TypeMeta = metav1.TypeMeta{APIVersion: "v1", Kind: "Namespace"} // the items of a typed list have none
				namespaces = append(namespaces, *n)
				return nil
			}
			if err := forEachObject(ctx, cluster.Namespaces, s.client.API.CoreV1().Namespaces().List, byName(p.Namespace), add); err != nil {
				return out, err
			}
		}
	}
	if out.NetworkPolicies, err = s.client.List(ctx, policies...); err != nil {
		return out, err
	}
	if out.APIServerSlice, err = s.client.APIServerSlice(ctx); err != nil {
		return out, err
	}
	r, served, err := s.client.ServedClusterPolicies(ctx)
	if served {
		out.ClusterNetworkPolicies, err = s.client.List(ctx, r)
	}
	out.ServiceCIDRs, _ = s.client.List(ctx, cluster.ServiceCIDRs) // optional: older API servers have none
	err = errors.Join(err, encodeList(&out.Nodes, s.nodes), encodeList(&out.Namespaces, namespaces), encodeList(&out.Pods, pods),
		encodeList(&out.Services, sortedValues(s.services)), encodeList(&out.EndpointSlices, s.endpoints))
	s.client.ReadAgentSettings(ctx, &out, nil)
	return out, err
}

func sortedValues[T any](m map[string]T) (all []T) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		all = append(all, m[key])
	}
	return all
}

func encodeList[T any](into *[]byte, items []T) (err error) {
	*into, err = json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": append([]T{}, items...)})
	return err
}
