package kube

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
)

const clusterConfiguration = `apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
networking:
  dnsDomain: cluster.local
  podSubnet: 10.244.0.0/16,fd00:10:244::/56
  serviceSubnet: 10.96.0.0/16,fd00:10:96::/112
`

// TestClusterRangesAreMergedFromServiceCIDRsAndKubeadm checks that ranges come from ServiceCIDRs and kubeadm without
// duplicates, and that API server IPs come from the EndpointSlice of the kubernetes Service.
func TestClusterRangesAreMergedFromServiceCIDRsAndKubeadm(t *testing.T) {
	config := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kubeadm-config"},
		Data:       map[string]string{"ClusterConfiguration": clusterConfiguration},
	}
	client := fake.NewClientset(config,
		&networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: "kubernetes"}, Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{"10.96.0.0/16"}}},
		&networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: "more"}, Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{"10.97.0.0/16"}}},
		&discoveryv1.EndpointSlice{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "kubernetes"},
			Endpoints:  []discoveryv1.Endpoint{{Addresses: []string{"192.0.2.7", "nonsense"}}, {Addresses: []string{"192.0.2.6"}}},
		})
	got, err := ReadCluster(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	prefix := netip.MustParsePrefix
	if want := []netip.Prefix{prefix("10.244.0.0/16"), prefix("fd00:10:244::/56")}; !slices.Equal(got.PodRanges, want) {
		t.Errorf("pods %v, want %v", got.PodRanges, want)
	}
	if want := []netip.Prefix{prefix("10.96.0.0/16"), prefix("10.97.0.0/16"), prefix("fd00:10:96::/112")}; !slices.Equal(got.ServiceCIDRs, want) {
		t.Errorf("Services %v, want %v", got.ServiceCIDRs, want)
	}
	if want := []netip.Addr{netip.MustParseAddr("192.0.2.6"), netip.MustParseAddr("192.0.2.7")}; !slices.Equal(got.APIServers, want) {
		t.Errorf("servers %v, want %v", got.APIServers, want)
	}
	config.Data["ClusterConfiguration"] = "networking: [\n"
	if c := kubeadmAddresses(config); len(c.PodRanges)+len(c.ServiceCIDRs) > 0 {
		t.Errorf("got ranges %v and %v from malformed YAML, want none", c.PodRanges, c.ServiceCIDRs)
	}
}

// TestReadClusterSkipsMissingObjects checks that missing or forbidden objects yield no ranges and no error, and that
// other API errors are returned.
func TestReadClusterSkipsMissingObjects(t *testing.T) {
	apiErr := error(nil)
	client := fake.NewClientset()
	client.PrependReactor("*", "*", func(ktesting.Action) (bool, runtime.Object, error) { return apiErr != nil, nil, apiErr })
	resource := schema.GroupResource{Resource: "x"}
	for _, apiErr = range []error{nil, apierrors.NewNotFound(resource, "x"), apierrors.NewForbidden(resource, "x", errors.New("no"))} {
		got, err := ReadCluster(t.Context(), client)
		if err != nil || len(got.PodRanges)+len(got.ServiceCIDRs)+len(got.APIServers) > 0 {
			t.Errorf("API error %v: got %v, %v, want no ranges and no error", apiErr, got, err)
		}
		if want := apierrors.IsForbidden(apiErr); got.Incomplete != want {
			t.Errorf("API error %v: got incomplete %t, want %t", apiErr, got.Incomplete, want)
		}
	}
	apiErr = errors.New("away")
	if _, err := ReadCluster(t.Context(), client); !errors.Is(err, apiErr) {
		t.Errorf("got error %v, want the API server's", err)
	}
}

func TestReadClusterUsesEndpointsObjectWithoutSlice(t *testing.T) {
	var endpoints apiendpoints.Endpoints
	if err := yaml.Unmarshal([]byte(`
metadata: {namespace: default, name: kubernetes}
subsets:
- {addresses: [{ip: 192.0.2.1}], ports: [{port: 7443, protocol: TCP}, {port: 53, protocol: UDP}]}
- {addresses: [{ip: 10.244.0.9, targetRef: {kind: Pod}}], ports: [{port: 80}]}`), &endpoints); err != nil {
		t.Fatal(err)
	}
	got, err := ReadCluster(t.Context(), fake.NewClientset(&endpoints))
	if err != nil || !slices.Equal(got.APIServers, []netip.Addr{netip.MustParseAddr("192.0.2.1")}) || !slices.Equal(got.APIServerPorts, []uint16{7443}) {
		t.Errorf("got the servers %v, the ports %v and the error %v, want 192.0.2.1 and 7443", got.APIServers, got.APIServerPorts, err)
	}
}

func TestControlPlaneEndpointGivesItsHost(t *testing.T) {
	for endpoint, want := range map[string]string{
		"": "", "10.244.9.9": "10.244.9.9", "10.244.9.9:6443": "10.244.9.9", "api.example.org:443": "api.example.org",
		"api.example.org": "api.example.org", "[fd00::9]:6443": "fd00::9", "fd00::9": "fd00::9", "[fd00::9]": "fd00::9",
	} {
		config := &corev1.ConfigMap{Data: map[string]string{"ClusterConfiguration": "controlPlaneEndpoint: '" + endpoint + "'"}}
		if got := kubeadmAddresses(config).ControlPlaneHost; got != want {
			t.Errorf("%q: got %q, want %q", endpoint, got, want)
		}
	}
}
