// Package whyservices compares the verdicts of kith why with real TCP connections, for each kind of client and Service.
// It needs a dual-stack cluster of two nodes. No case has an expected result: only the real connection decides.
//
// A new value in cases.go is paired with every other value, and a case that needs more than two particular values goes
// in listedCases. The flag -cases selects cases, and -cli asks another binary.
package whyservices

import (
	"slices"
	"strings"
)

// dimension is a property in which cases differ.
type dimension int

const (
	client dimension = iota
	target
	internalPolicy
	externalPolicy
	endpoints
	serviceFamilies
	listener     // the families in which the backend listens, or the only pod that listens
	policy       // the families that the backend's NetworkPolicy admits
	entryNode    // the node that has the NodePort, load balancer IP or external IP
	sourceRanges // the clients that loadBalancerSourceRanges lists
	targetForm   // how the query names the target
	feature      // only in listed cases
	dimensionCount
)

func (d dimension) String() string {
	return [...]string{"client", "target", "internal", "external", "endpoints", "service", "listener", "policy", "entry", "ranges", "form", "feature"}[d]
}

// The values of the dimensions. "Local" and "remote" are relative to the backend's node.
const (
	localPod, remotePod   = "local-pod", "remote-pod"
	localHost, remoteHost = "local-host", "remote-host" // hostNetwork pods
	outside               = "outside"

	pod, hostPort                    = "pod", "hostPort"
	clusterIP, headless, nodePort    = "ClusterIP", "headless", "NodePort"
	loadBalancer, rangedLoadBalancer = "LoadBalancer", "LoadBalancer-with-ranges"
	externalIP, noSelector           = "externalIP", "no-selector"
	externalName                     = "ExternalName" // an alias of a ClusterIP Service

	clusterWide, nodeLocal = "Cluster", "Local"

	// A value of endpoints is a list of backend pods, separated by dots.
	ready, unready, terminating = "ready", "unready", "terminating"
	remoteReady, none           = "remote-ready", "none"

	ipv4, ipv6      = "IPv4", "IPv6"
	both, ipv6First = "IPv4,IPv6", "IPv6,IPv4"

	localNode, remoteNode = "local", "remote"

	allClients, noClient    = "all", "nobody"
	noIPv4Client, outsideV6 = "IPv4-nobody", "IPv6-outside" // ranges of one family

	byName, byIP = "name", "IP"

	affinity, sameNode = "sessionAffinity", "trafficDistribution"
	otherProxy, probe  = "service-proxy-name", "probe"
	routedIP           = "routed-IP" // the load balancer IP is routed to the entry node, and is on no interface
)

// values returns the values that the generator combines.
func (d dimension) values() []string {
	return [dimensionCount][]string{
		client:          {localPod, remotePod, localHost, remoteHost, outside},
		target:          {pod, hostPort, clusterIP, headless, nodePort, loadBalancer, rangedLoadBalancer, externalIP, noSelector, externalName},
		internalPolicy:  {clusterWide, nodeLocal},
		externalPolicy:  {clusterWide, nodeLocal},
		endpoints:       {ready, unready, terminating, none},
		serviceFamilies: {both, ipv6First, ipv4, ipv6},
		listener:        {both, ipv4, ipv6},
		policy:          {both, ipv4, ipv6},
		entryNode:       {localNode, remoteNode},
		sourceRanges:    {allClients, noClient, noIPv4Client, outsideV6},
		targetForm:      {byName, byIP},
		feature:         {""},
	}[d]
}

// Case has a value for each dimension that applies to its target.
type Case [dimensionCount]string

// String lists the values, as in "client=outside target=NodePort".
func (c Case) String() string {
	var parts []string
	for d := range dimensionCount {
		if c[d] != "" {
			parts = append(parts, d.String()+"="+c[d])
		}
	}
	return strings.Join(parts, " ")
}

func (c Case) is(d dimension, values ...string) bool { return slices.Contains(values, c[d]) }
func (c Case) hasService() bool                      { return !c.is(target, pod, hostPort) }
func (c Case) hasExternalIP() bool                   { return c.is(target, loadBalancer, rangedLoadBalancer, externalIP) }
func (c Case) needsDNS() bool                        { return c.is(target, headless, externalName) }

func (c Case) has(d dimension) bool {
	switch d {
	case internalPolicy, serviceFamilies:
		return c.hasService()
	case externalPolicy, entryNode: // the API server rejects externalTrafficPolicy on other Services
		return c.hasExternalIP() || c[target] == nodePort
	case sourceRanges:
		return c[target] == rangedLoadBalancer
	case targetForm:
		return !c.hasExternalIP() && !c.needsDNS()
	}
	return true
}

func (c Case) isPossible() bool {
	lacksPod := !c.hasService() && c[endpoints] == none
	lacksDNS := c.needsDNS() && c[client] == outside
	return !lacksPod && !lacksDNS
}

// withDefaults gives each dimension that a case omits its first value.
func withDefaults(cases []Case) []Case {
	for i, c := range cases {
		for d := range dimensionCount {
			if c[d] == "" && c.has(d) {
				cases[i][d] = d.values()[0]
			}
		}
	}
	return cases
}

// ShortCases returns the few cases that CI has time for.
func ShortCases() []Case {
	return withDefaults([]Case{
		{client: remotePod, target: pod, policy: ipv6},
		{client: remotePod, target: clusterIP, serviceFamilies: ipv6First, listener: ipv4},
		{client: remotePod, target: clusterIP, endpoints: terminating},
		{client: remotePod, target: clusterIP, internalPolicy: nodeLocal},
		{client: localPod, target: headless, listener: ipv6},
		{client: localPod, target: noSelector, serviceFamilies: ipv6},
		{client: remoteHost, target: hostPort},
		{client: outside, target: nodePort, externalPolicy: nodeLocal, entryNode: remoteNode},
		{client: outside, target: loadBalancer, entryNode: remoteNode},
		{client: outside, target: rangedLoadBalancer, sourceRanges: noIPv4Client},
	})
}

// listedCases returns the cases that need more than two particular values, or a value that is not generated.
func listedCases() []Case {
	const mixed, spread = terminating + "." + remoteReady, ready + "." + remoteReady
	cases := append(ShortCases(), []Case{
		// Only one of two endpoints listens, so the connection shows which one kube-proxy chose.
		{target: clusterIP, endpoints: mixed, listener: terminating},
		{target: clusterIP, endpoints: mixed, listener: terminating, internalPolicy: nodeLocal},
		{target: clusterIP, endpoints: mixed, listener: remoteReady, internalPolicy: nodeLocal},
		{client: outside, target: nodePort, endpoints: mixed, listener: terminating, externalPolicy: nodeLocal},
		{target: loadBalancer, endpoints: mixed, listener: remoteReady, externalPolicy: nodeLocal},
		{target: clusterIP, endpoints: ready + "." + terminating, listener: ready},
		{target: clusterIP, endpoints: spread, listener: ready, feature: sameNode},
		{target: clusterIP, endpoints: spread, listener: remoteReady, feature: sameNode},

		{target: clusterIP, endpoints: spread, feature: affinity},
		{target: clusterIP, feature: otherProxy},
		{client: outside, target: loadBalancer, feature: routedIP},
		{client: remotePod, target: loadBalancer, externalPolicy: nodeLocal, feature: routedIP},
		{client: remoteHost, target: rangedLoadBalancer, sourceRanges: noIPv4Client, feature: routedIP},
		{client: remotePod, target: pod, policy: ipv6, feature: probe},
		{client: remotePod, target: clusterIP, serviceFamilies: ipv6First, listener: ipv4, feature: probe},
	}...)
	// kube-proxy exempts some clients from externalTrafficPolicy: Local.
	for _, from := range client.values() {
		for _, to := range []string{nodePort, externalIP} {
			cases = append(cases, Case{client: from, target: to, externalPolicy: nodeLocal, entryNode: remoteNode, serviceFamilies: ipv6First})
		}
	}
	return withDefaults(cases)
}
