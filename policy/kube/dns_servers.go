package kube

import (
	"context"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/policy"
)

// The namespace and label of the cluster's DNS Service. kubeadm, kind and most distributions use these values, even
// with CoreDNS.
const (
	dnsNamespace = policy.DNSNamespace
	dnsLabel     = policy.DNSLabel + "=" + policy.DNSLabelValue
)

// DNSServerWatch watches the cluster's DNS Service and its endpoints.
type DNSServerWatch struct {
	onChange       func()
	services       *apiwatch.Informer
	endpointSlices *apiwatch.Informer
}

// NewDNSServerWatch returns a watch of the DNS Service; Run starts it. It calls changed, from one goroutine at a time,
// after each change that may affect Addresses.
func NewDNSServerWatch(client kubernetes.Interface, changed func()) (*DNSServerWatch, error) {
	var mu sync.Mutex
	n := &DNSServerWatch{}
	n.onChange = func() {
		mu.Lock()
		defer mu.Unlock()
		changed()
	}
	onChange := func(_, _ any) { n.onChange() }
	n.services = apiwatch.NewInformer(client.CoreV1().Services(dnsNamespace),
		apiwatch.Options{Name: "services/dns", LabelSelector: dnsLabel, Auxiliary: true}, onChange)
	n.endpointSlices = apiwatch.NewInformer(client.DiscoveryV1().EndpointSlices(dnsNamespace),
		apiwatch.Options{Name: "endpointslices/dns", LabelSelector: dnsLabel, Auxiliary: true}, onChange)
	return n, nil
}

// Run watches until ctx is canceled.
func (n *DNSServerWatch) Run(ctx context.Context) error {
	var g errgroup.Group
	g.Go(func() error { n.services.Run(ctx); return nil })
	g.Go(func() error { n.endpointSlices.Run(ctx); return nil })
	if cache.WaitForCacheSync(ctx.Done(), n.hasSynced) {
		n.onChange() // notify after the initial sync even if there were no objects
	}
	return g.Wait()
}

func (n *DNSServerWatch) hasSynced() bool {
	return n.services.HasSynced() && n.endpointSlices.HasSynced()
}

// Addresses returns the sorted cluster IPs and endpoint IPs of the DNS Service, and whether the watch has synced.
func (n *DNSServerWatch) Addresses() ([]netip.Addr, bool) {
	var out []netip.Addr
	add := func(texts ...string) {
		for _, text := range texts {
			if addr, err := netip.ParseAddr(text); err == nil { // skips "None", the cluster IP of a headless Service
				out = append(out, addr.Unmap())
			}
		}
	}
	for _, obj := range n.services.List() {
		if s, ok := obj.(*corev1.Service); ok {
			add(s.Spec.ClusterIP)
			add(s.Spec.ClusterIPs...)
		}
	}
	for _, obj := range n.endpointSlices.List() {
		if s, ok := obj.(*discoveryv1.EndpointSlice); ok {
			for _, e := range s.Endpoints {
				add(e.Addresses...)
			}
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out), n.hasSynced()
}
