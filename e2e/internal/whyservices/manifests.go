package whyservices

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

// label marks the objects of a Scenario, and prefix starts their names. They are in the default namespace.
const label, prefix = "why-services", "why-"

func object(apiVersion, kind, name, labels, body string) string {
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {name: %s, labels: {%s: test, %s}}\n%s\n", apiVersion, kind, name, label, labels, body)
}

func backendPods() []string { return []string{ready, unready, terminating, remoteReady} }

func (c Case) backends() []string {
	if c[endpoints] == none {
		return nil
	}
	return strings.Split(c[endpoints], ".")
}

func (c Case) families() []string {
	if !c.hasService() {
		return []string{ipv4, ipv6}
	}
	return strings.Split(c[serviceFamilies], ",")
}

// targetPort is the backends' port. Each listener and policy has its own, so that all cases can share a few pods.
func (c Case) targetPort() int {
	return 8000 + 100*slices.Index(policy.values(), c[policy]) + slices.Index(append(listener.values(), backendPods()...), c[listener])
}

// instance is a case with its own Service and port.
type instance struct {
	Case
	name string
	port int // of the Service, or the hostPort
}

func newInstance(c Case, number int) instance {
	in := instance{Case: c, name: fmt.Sprint(prefix, number), port: 10000 + number}
	if c.is(target, pod, headless) {
		in.port = c.targetPort()
	}
	return in
}

func policyManifest() string {
	return object("networking.k8s.io/v1", "NetworkPolicy", prefix+"families", "", `spec:
  podSelector: {matchLabels: {`+label+`: test}}
  ingress:
  - {ports: [{port: 8000, endPort: 8099}], from: [{ipBlock: {cidr: 0.0.0.0/0}}, {ipBlock: {cidr: "::/0"}}]}
  - {ports: [{port: 8100, endPort: 8199}], from: [{ipBlock: {cidr: 0.0.0.0/0}}]}
  - {ports: [{port: 8200, endPort: 8299}], from: [{ipBlock: {cidr: "::/0"}}]}`)
}

// podManifest returns a client or a backend. As PID 1, sleep ignores SIGTERM, so a deleted pod keeps serving.
func (s *Scenario) podManifest(name string) string {
	labels, ports := []string{name + ": backend"}, []string{}
	for _, in := range s.instances {
		if slices.Contains(in.backends(), name) {
			labels = append(labels, in.Case[endpoints]+": backend")
			if in.is(target, hostPort) {
				ports = append(ports, fmt.Sprintf("{containerPort: %d, hostPort: %d}", in.targetPort(), in.port))
			}
		}
	}
	slices.Sort(labels)
	var options string
	switch name {
	case unready:
		options = "readinessGates: [{conditionType: example.test/never}]"
	case localHost, remoteHost:
		options = "hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet"
	}
	return object("v1", "Pod", prefix+name, strings.Join(slices.Compact(labels), ", "), fmt.Sprintf(
		`spec: {nodeName: %s, automountServiceAccountToken: false, containers: [{name: idle, image: %q, command: [sleep, "86400"], ports: [%s]}], %s}`,
		s.c.NodeName(nodeOf(name)), artifacts.BusyboxImage, strings.Join(ports, ", "), options))
}

// serviceManifest returns the Service of a case, with its alias or its EndpointSlices.
func (s *Scenario) serviceManifest(in instance) string {
	c := in.Case
	spec := []string{
		fmt.Sprintf("ports: [{port: %d, targetPort: %d}]", in.port, c.targetPort()),
		"ipFamilies: [" + c[serviceFamilies] + "]",
		"internalTrafficPolicy: " + c[internalPolicy],
	}
	if len(c.families()) > 1 {
		spec = append(spec, "ipFamilyPolicy: RequireDualStack")
	}
	if c.has(externalPolicy) {
		spec = append(spec, "externalTrafficPolicy: "+c[externalPolicy])
	}
	if c[target] != noSelector {
		spec = append(spec, "selector: {"+c[endpoints]+": backend}")
	}
	var labels, others string
	switch c[target] {
	case headless:
		spec = append(spec, "clusterIP: None")
	case nodePort:
		spec = append(spec, "type: NodePort")
	case loadBalancer, rangedLoadBalancer:
		spec = append(spec, "type: LoadBalancer", "loadBalancerSourceRanges: "+s.rangesOf(c))
	case externalIP:
		spec = append(spec, "externalIPs: "+yamlList("%q", s.externalIPs(c)))
	case noSelector:
		others = s.sliceManifests(in)
	case externalName:
		others = object("v1", "Service", in.queriedName(), "", "spec: {type: ExternalName, externalName: "+in.name+domain+"}")
	}
	switch c[feature] {
	case affinity:
		spec = append(spec, "sessionAffinity: ClientIP")
	case sameNode:
		spec = append(spec, "trafficDistribution: PreferSameNode")
	case otherProxy:
		labels = "service.kubernetes.io/service-proxy-name: other"
	}
	return object("v1", "Service", in.name, labels, "spec: {"+strings.Join(spec, ", ")+"}") + others
}

func (s *Scenario) sliceManifests(in instance) (all string) {
	for _, backend := range in.backends() {
		for _, ip := range inFamilies(s.podIPs[backend], in.families()...) {
			name := in.name + "-" + strings.ToLower(familyOf(ip))
			all += object("discovery.k8s.io/v1", "EndpointSlice", name, "kubernetes.io/service-name: "+in.name, fmt.Sprintf(`addressType: %s
ports: [{name: "", port: %d}]
endpoints: [{addresses: [%q], nodeName: %s, conditions: {ready: %t, serving: %t, terminating: %t}}]`,
				familyOf(ip), in.targetPort(), ip, s.c.NodeName(nodeOf(backend)), backend == ready, backend != unready, backend == terminating))
		}
	}
	return all
}

func (s *Scenario) rangesOf(c Case) string {
	switch c[sourceRanges] {
	case allClients:
		return `[10.0.0.0/8, "fd00::/8"]`
	case noClient:
		return `[192.0.2.0/24, "2001:db8::/32"]`
	case noIPv4Client:
		return "[192.0.2.0/24]"
	case outsideV6:
		return yamlList(`"%s/128"`, inFamilies(s.c.OutsideAddresses(), ipv6))
	}
	return "[]"
}

func yamlList(format string, ips []netip.Addr) string {
	var items []string
	for _, ip := range ips {
		items = append(items, fmt.Sprintf(format, ip))
	}
	return "[" + strings.Join(items, ", ") + "]"
}
