// Package servicenames finds the Service behind the address that a client connected to, for flow records and
// for the report of a Service on one of Kith's ports.
//
// Input: a watch of all Services. Output: a Service's namespace/name, by cluster IP, external IP or node port.
//
// Invariants:
//   - Only names, IPs and ports are cached.
//   - A Service cannot take over the name of another's cluster IP by listing it as an external IP.
//   - Nothing waits for the watch. Until it has synced, or without permission to list Services, no name is known.
//
// Out of scope: endpoints. The kernel reports whether a connection was translated, and from which address.
package servicenames

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/kube/paging"
)

// maxExternalIPs limits the memory of one Service, whose owner may list any number of external IPs.
const maxExternalIPs = 16

type port struct {
	protocol string
	number   uint16
}

// service holds the addresses of a Service.
type service struct {
	name        string // namespace/name
	clusterIPs  []netip.Addr
	externalIPs []netip.Addr // including those of its load balancer
	ports       []port       // empty unless it has external IPs, which several Services may share
	nodePorts   []port
}

// Index maps addresses to Services. It is safe for concurrent use.
type Index struct {
	source *apiwatch.Source
	store  *store
}

// New returns an Index. Run starts its watch.
func New(client kubernetes.Interface) *Index {
	s := &store{}
	s.reset()
	options := apiwatch.Options{Name: "services", Transform: compact, Auxiliary: true}
	return &Index{apiwatch.New(client.CoreV1().Services(metav1.NamespaceAll), s, options), s}
}

// Run watches until ctx is canceled.
func (x *Index) Run(ctx context.Context) error {
	x.source.Run(ctx)
	return nil
}

// Lookup returns the namespace/name of the Service that has the given original destination. It returns "" if no
// Service has it, or several do.
func (x *Index) Lookup(protocol string, destination netip.AddrPort) string {
	s, p := x.store, port{protocol, destination.Port()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if owner := s.byClusterIP[destination.Addr()]; owner != nil {
		return owner.name
	}
	owner := s.byNodePort[p]
	matches := 0
	for _, candidate := range s.byExternalIP[destination.Addr()] {
		if slices.Contains(candidate.ports, p) {
			owner = candidate
			matches++
		}
	}
	if owner == nil || matches > 1 {
		return ""
	}
	return owner.name
}

// compact replaces a Service with its addresses. It returns an already compacted object unchanged.
func compact(object any) (any, error) { return toCompact(object) }

func toCompact(object any) (*paging.Compact[*service], error) {
	switch o := object.(type) {
	case *paging.Compact[*service]:
		return o, nil
	case *corev1.Service:
		return paging.NewCompact(o, toService(o)), nil
	}
	return nil, fmt.Errorf("watch Services: got a %T", object)
}

func toService(o *corev1.Service) *service {
	var external []string
	for _, ingress := range o.Status.LoadBalancer.Ingress {
		external = append(external, ingress.IP)
	}
	s := &service{
		name: o.Namespace + "/" + o.Name, clusterIPs: parseIPs(o.Spec.ClusterIPs), externalIPs: parseIPs(append(external, o.Spec.ExternalIPs...)),
	}
	for _, p := range o.Spec.Ports {
		if len(s.externalIPs) > 0 {
			s.ports = append(s.ports, port{string(p.Protocol), uint16(p.Port)})
		}
		if p.NodePort != 0 {
			s.nodePorts = append(s.nodePorts, port{string(p.Protocol), uint16(p.NodePort)})
		}
	}
	return s
}

// parseIPs returns up to maxExternalIPs distinct IPs. It skips other text, such as the "None" of a headless Service.
func parseIPs(texts []string) (ips []netip.Addr) {
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil && len(ips) < maxExternalIPs && !slices.Contains(ips, ip.Unmap()) {
			ips = append(ips, ip.Unmap())
		}
	}
	return ips
}

// store is an apiwatch.Store that indexes Services by address. It needs less memory than a cache.Indexer, which
// allocates a set for each key.
type store struct {
	mu           sync.Mutex
	byName       map[string]*service
	byClusterIP  map[netip.Addr]*service
	byExternalIP map[netip.Addr][]*service
	byNodePort   map[port]*service
}

func (s *store) reset() {
	s.byName = map[string]*service{}
	s.byClusterIP = map[netip.Addr]*service{}
	s.byExternalIP = map[netip.Addr][]*service{}
	s.byNodePort = map[port]*service{}
}

// Update replaces the addresses of a Service.
func (s *store) Update(object any) error {
	c, err := toCompact(object)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(c.Value.name)
	s.insert(c.Value)
	return nil
}

// Delete removes a Service.
func (s *store) Delete(object any) error {
	c, err := toCompact(object)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(c.Value.name)
	return nil
}

// Replace indexes a complete list of Services.
func (s *store) Replace(objects []any, _ string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reset()
	for _, object := range objects {
		c, err := toCompact(object)
		if err != nil {
			return err
		}
		s.insert(c.Value)
	}
	return nil
}

func (s *store) insert(added *service) {
	s.byName[added.name] = added
	for _, ip := range added.clusterIPs {
		s.byClusterIP[ip] = added
	}
	for _, ip := range added.externalIPs {
		s.byExternalIP[ip] = append(s.byExternalIP[ip], added)
	}
	for _, p := range added.nodePorts {
		s.byNodePort[p] = added
	}
}

// remove deletes a Service from the indexes. It keeps the entry of an IP or port that now belongs to another Service.
func (s *store) remove(name string) {
	old := s.byName[name]
	if old == nil {
		return
	}
	delete(s.byName, name)
	for _, ip := range old.clusterIPs {
		if s.byClusterIP[ip] == old {
			delete(s.byClusterIP, ip)
		}
	}
	for _, ip := range old.externalIPs {
		s.byExternalIP[ip] = slices.DeleteFunc(s.byExternalIP[ip], func(other *service) bool { return other == old })
		if len(s.byExternalIP[ip]) == 0 {
			delete(s.byExternalIP, ip)
		}
	}
	for _, p := range old.nodePorts {
		if s.byNodePort[p] == old {
			delete(s.byNodePort, p)
		}
	}
}
