package lint

import (
	"net/netip"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy/software"
)

// This file has what lint assumes about particular software. No API object states these facts, so each is a guess.
// Package software has the lists of ingress controllers and scrapers, which `kith policy suggest` also uses.

// wordList matches the whole words of a text, such as "proxy" in oauth2-proxy or HTTPProxy. A leading * matches any
// prefix, so *proxy also matches haproxy.
type wordList struct{ pattern *regexp.Regexp }

func newWordList(words ...string) wordList {
	return wordList{regexp.MustCompile(`\b(` + strings.ReplaceAll(strings.Join(words, "|"), "*", `\w*`) + `)s?\b`)}
}

func (w wordList) occursIn(text string) bool { return w.pattern.MatchString(settingWords(text)) }

// The words in the names and labels of pods that may be the client of a BackendRef.
var (
	proxyWords    = newWordList(software.IngressControllerWords().Possible...)
	apiProxyWords = newWordList("konnectivity", "kube system")
	scraperWords  = newWordList(software.ScraperWords().Possible...)
)

// Istio's gateways have the label key "istio", but the keys of every sidecar contain that word too.
var (
	istioGatewayLabels = regexp.MustCompile(`\b(in|e)gress(gateway)?\b|\bistio=|\bistio-(system|gateway)\b`)
	istioGatewayName   = regexp.MustCompile(istioGatewayLabels.String() + `|^\S*gateway\b`)
)

// The words in the names and labels of pods that have only one job.
var (
	monitoringWords   = newWordList(software.ScraperWords().Dedicated...)
	controllerWords   = newWordList(software.IngressControllerWords().Dedicated...)
	ingressNginxWords = newWordList("ingress nginx")
	resolverWords     = newWordList("*dns", "dnsmasq", "dnscrypt", "dnsdist")
	postgresWords     = newWordList("*postgres", "*postgresql")
	// openShiftAPIServerWords names pods that OpenShift's plugin may match, although they use the host's network.
	openShiftAPIServerWords = newWordList("openshift kube apiserver")
)

// podSecurityRoleWords names the roles that only let a pod start, and are no evidence that it calls the API server.
var podSecurityRoleWords = newWordList("scc", "psp", "*privileged", "anyuid", "image puller")

// IsPodSecurityRole reports whether a role only lets a pod start.
func IsPodSecurityRole(name string) bool { return podSecurityRoleWords.occursIn(name) }

// What the webhooks of Istio, Linkerd and Dapr add to a pod, and what a pod template therefore lacks.
var (
	injectedLabel = regexp.MustCompile(`(service\.istio|security\.istio|linkerd)\.io/`)
	injectedPort  = regexp.MustCompile(`^(http-envoy-prom$|linkerd-|dapr-)`)
)

// meshTunnelPorts returns the ports on which Istio's ambient mode and Linkerd deliver a pod's traffic.
func meshTunnelPorts() []uint16 { return []uint16{15008, 4143} }

// The cluster's DNS servers.
const (
	dnsNamespace          = "kube-system"
	openShiftDNSNamespace = "openshift-dns"
	openShiftDNSPort      = 5353
)

func dnsServiceNames() []string {
	return []string{"kube-dns", "coredns", "rke2-coredns-rke2-coredns", "dns-default"}
}

func usualDNSLabels() labels.Set { return labels.Set{"k8s-app": "kube-dns"} }

const usualAPIPort = 6443

// apiServerPorts returns the ports of the API servers of most installers, of managed clusters, of minikube and of
// MicroK8s.
func apiServerPorts() []uint16 { return []uint16{usualAPIPort, 443, 8443, 16443} }

// k3sServiceRange returns the default Service range of k3s and RKE2, whose API servers have usualAPIPort.
func k3sServiceRange() netip.Prefix { return netip.MustParsePrefix("10.43.0.0/16") }

// usualServiceRanges returns the default Service ranges of kubeadm, k3s and MicroK8s.
func usualServiceRanges() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12"), k3sServiceRange(), netip.MustParsePrefix("10.152.183.0/24")}
}

// amazonServiceIPs returns an IP of each default Service range of EKS.
func amazonServiceIPs() []netip.Addr {
	return []netip.Addr{netip.MustParseAddr("10.100.0.1"), netip.MustParseAddr("172.20.0.1")}
}

// PluginNames maps the names of the network plugins' DaemonSets and charts to the plugins.
func PluginNames() map[string]Plugins {
	return map[string]Plugins{
		"kith": Kith, "cilium": Cilium, "rke2-cilium": Cilium, "anetd": Cilium, // GKE Dataplane V2
		"aws-node": AmazonVPC, "aws-vpc-cni": AmazonVPC,
	}
}

// PluginPolicyGroups maps the API groups of the network plugins' own policies to the plugins.
func PluginPolicyGroups() map[string]Plugins {
	return map[string]Plugins{"cilium.io": Cilium, "networking.k8s.aws": AmazonVPC}
}

// ConfigurationKindSuffixes returns the last words of the kinds that configure a running program, and start none.
func ConfigurationKindSuffixes() []string {
	return []string{
		"Policy", "Plugin", "Filter", "Config", "Configuration", "Class", "Rule", "Route", "Backend", "Upstream", "Scrape", "Probe",
		"Issuer", "Authentication", "Binding", "User", "Topic", "Dashboard", "Repository", "Autoscaler",
	}
}

// RouteAndAutoscalerFields returns the fields that only a route or an autoscaler has.
func RouteAndAutoscalerFields() []string {
	return []string{"spec.routes", "spec.rules", "spec.scaleTargetRef"}
}

// InstallerFields returns the fields in which Flux, Argo CD and similar tools name or hold the manifests that they
// apply.
func InstallerFields() []string {
	return []string{
		"spec.chart", "spec.chartRef", "spec.source", "spec.sources", "spec.sourceRef", "spec.template.spec.source", "spec.template.spec.sources",
		"spec.repo", "spec.fetch", "spec.forProvider", "spec.manifests", "spec.resources.kind", "spec.resourcesTemplate", "objects",
	}
}

// UnreadBackendKinds returns the last words of the other projects' kinds that declare backends.
func UnreadBackendKinds() map[string]Code {
	return map[string]Code{"Route": RouteDenied, "HTTPProxy": RouteDenied, "Scrape": ScrapeDenied}
}

// SecretFileWords returns the words in the paths of encrypted files that hold credentials instead of policies.
func SecretFileWords() []string { return []string{"secret", "credential", "vault", "values"} }
