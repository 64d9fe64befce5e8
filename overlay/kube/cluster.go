package kube

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
	"github.com/kithnet/kith/overlay"
)

// The ConfigMap that ReadCluster reads. The Helm chart's RBAC roles grant access to it by name.
const (
	kubeadmNamespace = "kube-system"
	kubeadmConfigMap = "kubeadm-config"
)

// ReadCluster returns the cluster's pod ranges, Service ranges and API server endpoints. It skips objects that do not
// exist or that the agent may not read, and returns any other API error.
func ReadCluster(ctx context.Context, client kubernetes.Interface) (overlay.ClusterAddresses, error) {
	var c overlay.ClusterAddresses
	ignoreMissingOrForbidden := func(err error) error {
		if apierrors.IsForbidden(err) {
			c.Incomplete = true
		} else if !apierrors.IsNotFound(err) {
			return err
		}
		return nil
	}
	ranges, err := client.NetworkingV1().ServiceCIDRs().List(ctx, metav1.ListOptions{})
	if err := ignoreMissingOrForbidden(err); err != nil {
		return c, fmt.Errorf("list ServiceCIDRs: %w", err)
	}
	for i := range ranges.Items {
		c.ServiceCIDRs = append(c.ServiceCIDRs, parsePrefixes(ranges.Items[i].Spec.CIDRs...)...)
	}
	config, err := client.CoreV1().ConfigMaps(kubeadmNamespace).Get(ctx, kubeadmConfigMap, metav1.GetOptions{})
	if err := ignoreMissingOrForbidden(err); err != nil {
		return c, fmt.Errorf("read ConfigMap %s/%s: %w", kubeadmNamespace, kubeadmConfigMap, err)
	}
	kubeadm := kubeadmAddresses(config)
	c.PodRanges, c.ControlPlaneHost = kubeadm.PodRanges, kubeadm.ControlPlaneHost
	c.ServiceCIDRs = append(c.ServiceCIDRs, kubeadm.ServiceCIDRs...)
	slices.SortFunc(c.ServiceCIDRs, netip.Prefix.Compare)
	c.ServiceCIDRs = slices.Compact(c.ServiceCIDRs)
	slice, err := apiendpoints.Get(ctx, client)
	if err := ignoreMissingOrForbidden(err); err != nil {
		return c, err
	}
	for _, e := range slice.Endpoints {
		for _, address := range e.Addresses {
			if addr, err := netip.ParseAddr(address); err == nil {
				c.APIServers = append(c.APIServers, addr.Unmap())
			}
		}
	}
	slices.SortFunc(c.APIServers, netip.Addr.Compare)
	for _, p := range slice.Ports {
		if p.Port != nil && *p.Port > 0 {
			c.APIServerPorts = append(c.APIServerPorts, uint16(*p.Port))
		}
	}
	return c, nil
}

// kubeadmAddresses returns the addresses in kubeadm's ClusterConfiguration (any version of kubeadm.k8s.io).
func kubeadmAddresses(config *corev1.ConfigMap) overlay.ClusterAddresses {
	var c struct {
		ControlPlaneEndpoint string `json:"controlPlaneEndpoint"`
		Networking           struct {
			PodSubnet     string `json:"podSubnet"`
			ServiceSubnet string `json:"serviceSubnet"`
		} `json:"networking"`
	}
	if err := yaml.Unmarshal([]byte(config.Data["ClusterConfiguration"]), &c); err != nil {
		return overlay.ClusterAddresses{}
	}
	host, _, err := net.SplitHostPort(c.ControlPlaneEndpoint)
	if err != nil { // the port is optional
		host = strings.Trim(c.ControlPlaneEndpoint, "[]")
	}
	return overlay.ClusterAddresses{
		PodRanges:        parsePrefixes(strings.Split(c.Networking.PodSubnet, ",")...),
		ServiceCIDRs:     parsePrefixes(strings.Split(c.Networking.ServiceSubnet, ",")...),
		ControlPlaneHost: host,
	}
}

// parsePrefixes returns the valid CIDRs among its arguments, masked and sorted.
func parsePrefixes(all ...string) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range all {
		if p, err := netip.ParsePrefix(strings.TrimSpace(s)); err == nil {
			out = append(out, p.Masked())
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return out
}
