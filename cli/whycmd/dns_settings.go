package whycmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/why"
)

// kubeletDNS holds the fields of a KubeletConfiguration that go into a pod's resolv.conf.
type kubeletDNS struct {
	ClusterDNS    []string `json:"clusterDNS"`
	ClusterDomain string   `json:"clusterDomain"`
}

// readKubeletDNS reads the DNS settings of a node's kubelet. If that fails, it returns the usual settings, and an
// assumption that says so. The usual settings are cluster.local and the Service labeled k8s-app=kube-dns.
func readKubeletDNS(ctx context.Context, client *cluster.Client, node string) (d kubeletDNS, assumption string, err error) {
	var response struct {
		Config *kubeletDNS `json:"kubeletconfig"`
	}
	text, err := client.API.CoreV1().RESTClient().Get().Resource("nodes").Name(node).SubResource("proxy").Suffix("configz").DoRaw(ctx)
	if err == nil {
		if json.Unmarshal(text, &response) == nil && response.Config != nil {
			return *response.Config, "", nil
		}
		err = errors.New("the response is not a kubelet configuration")
	}
	unreadable := cluster.RequestError("get", cluster.NewResource("", "nodes/proxy"), err)
	const namespace = "kube-system"
	list, selector := client.API.CoreV1().Services(namespace).List, byLabels(labels.Set{"k8s-app": "kube-dns"})
	err = forEachObject(ctx, cluster.Services.In(namespace), list, selector, func(o *corev1.Service) error {
		if len(appendIP(nil, o.Spec.ClusterIP)) > 0 && (d.ClusterDNS == nil || o.Name == "kube-dns") {
			d = kubeletDNS{ClusterDNS: []string{o.Spec.ClusterIP}, ClusterDomain: "cluster.local"}
		}
		return nil
	})
	if err != nil || d.ClusterDNS == nil {
		return d, "", fmt.Errorf("the DNS settings of the kubelet on %s could not be read: %w", node, unreadable)
	}
	const format = "the DNS settings of the kubelet on %s, which are assumed to be name server %s and domain %s: %v"
	return d, fmt.Sprintf(format, node, d.ClusterDNS[0], d.ClusterDomain, unreadable), nil
}

// readClientSpec returns the spec of the pod that makes a lookup. A node resolves names like a pod with the dnsPolicy
// Default.
func readClientSpec(ctx context.Context, client *cluster.Client, p *why.Pod) (spec *corev1.PodSpec, err error) {
	if p == nil {
		return &corev1.PodSpec{DNSPolicy: corev1.DNSDefault}, nil
	}
	err = forEachObject(ctx, cluster.Pods.In(p.Namespace), client.API.CoreV1().Pods(p.Namespace).List, byName(p.Name), func(o *corev1.Pod) error {
		spec = &o.Spec
		return nil
	})
	if err == nil && spec == nil {
		err = fmt.Errorf("pod %s was deleted", p)
	}
	return spec, err
}

func usesClusterDNS(spec *corev1.PodSpec) bool {
	return spec.DNSPolicy == corev1.DNSClusterFirstWithHostNet || !spec.HostNetwork && spec.DNSPolicy != corev1.DNSNone && spec.DNSPolicy != corev1.DNSDefault
}

// newLookupRequest returns the agent's request for l, with the settings that the kubelet gives a pod with this spec.
func newLookupRequest(l why.Lookup, spec *corev1.PodSpec, kubelet kubeletDNS) agentapi.Lookup {
	request := agentapi.Lookup{Name: l.Name, Sources: l.Addresses, OnlyPod: spec.DNSPolicy == corev1.DNSNone}
	domain := strings.TrimSuffix(kubelet.ClusterDomain, ".")
	if l.Service.Name != "" {
		request.Name = strings.TrimSuffix(fmt.Sprintf("%s.%s.svc.%s", l.Service.Name, l.Service.Namespace, domain), ".") + "."
	}
	if servers := parseIPs(kubelet.ClusterDNS); usesClusterDNS(spec) && len(servers) > 0 {
		request.Cluster = &agentapi.DNSConfig{Servers: servers, Options: []string{"ndots:5"}}
		if domain != "" {
			request.Cluster.Search = []string{l.Pod.Namespace + ".svc." + domain, "svc." + domain, domain}
		}
	}
	if c := spec.DNSConfig; c != nil {
		request.Pod = agentapi.DNSConfig{Servers: parseIPs(c.Nameservers), Search: c.Searches}
		for _, o := range c.Options {
			request.Pod.Options = append(request.Pod.Options, strings.TrimSuffix(o.Name+":"+deref(o.Value), ":"))
		}
	}
	return request
}

// findHostAliases returns the IPs that a pod's hostAliases list for the name of l, in the IP families of the pod.
func findHostAliases(l why.Lookup, spec *corev1.PodSpec) (all []netip.Addr) {
	for _, alias := range spec.HostAliases {
		// A hosts file does not apply to the target of a CNAME record, such as an externalName.
		if l.Service.Name == "" && slices.ContainsFunc(alias.Hostnames, func(name string) bool { return strings.EqualFold(name, l.Name) }) {
			all = appendIP(all, alias.IP)
		}
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool {
		return !slices.ContainsFunc(l.Addresses, func(own netip.Addr) bool { return own.Is4() == a.Is4() })
	})
}

// isOwnName reports whether l asks for the pod's fully qualified name, which the kubelet writes to its hosts file.
func isOwnName(l why.Lookup, spec *corev1.PodSpec, kubelet kubeletDNS) bool {
	if spec.Subdomain == "" || spec.HostNetwork || l.Service.Name != "" {
		return false
	}
	parts := []string{cmp.Or(spec.Hostname, l.Pod.Name), spec.Subdomain, l.Pod.Namespace, "svc", kubelet.ClusterDomain}
	return strings.EqualFold(l.Name, strings.Join(parts, "."))
}

func parseIPs(texts []string) (all []netip.Addr) {
	for _, text := range texts {
		all = appendIP(all, text)
	}
	return all
}
