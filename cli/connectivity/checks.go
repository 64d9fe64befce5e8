// Package connectivity implements the checks of `kith test`. It starts pods on each node, makes them connect over every
// path that a cluster offers, and reports the paths that fail.
//
// Input: a Cluster, which consists of typed clients and a few callbacks. Output: a Result for each check as soon as it
// completes, and a final Report. [Checks] returns the connections to test as data, and is the place to see what the
// command covers.
//
// Invariants:
//   - Every object is created in one new namespace. Nothing else is deleted, except for namespaces that killed runs
//     left behind.
//   - A check that could not run is never reported as passed.
//
// Out of scope: printing the results (cli/connectivity/conntest), and the program that runs in the pods (echo).
package connectivity

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/echo"
)

// The names of the checks, as given to --only.
const (
	Agents    = "agents"
	Start     = "start"
	Pods      = "pods"
	MTU       = "mtu"
	ClusterIP = "clusterip"
	Hairpin   = "hairpin"
	NodePort  = "nodeport"
	HostPort  = "hostport"
	DNS       = "dns"
	Outside   = "outside"
	Nodes     = "nodes"
	Policy    = "policy"
	Tunnel    = "tunnel"
	// PodsToNodes is reported together with Tunnel, if the test has several nodes.
	PodsToNodes = "pods-to-nodes"
	// NodeTraffic is reported together with Tunnel, if an agent has encryptNodes set.
	NodeTraffic = "node-traffic"
	Throughput  = "throughput"
	// Firewalls and Gateways check the cluster's own NodeFirewalls and EgressGateways, if it has any.
	Firewalls = "firewalls"
	Gateways  = "gateways"
)

// Names returns the names of all checks that --only can select. Agents and Start always run.
func Names() []string {
	return []string{Pods, MTU, ClusterIP, Hairpin, NodePort, HostPort, DNS, Outside, Nodes, Policy, Tunnel, Throughput, Firewalls, Gateways}
}

// Place is the test topology: the nodes with their test pods, and the Services and ports whose backends are the open
// pods (the pods that no policy selects).
type Place struct {
	Namespace string
	Nodes     []Node
	// Service holds the ClusterIPs of the Service whose backends are all open pods. Near holds the ClusterIPs of a
	// second Service, which forwards only to the open pod on the client's node.
	Service, Near []netip.Addr
	NodePort      int
	HostPort      int
	// Outside lists external targets, each as HOST:PORT.
	Outside []string
	// Patience is the timeout of a check: how long it retries before it fails.
	Patience time.Duration
}

// Node is a node with its two test pods. The Open pod is never selected by a policy, and the Closed pod is isolated by
// the policy checks.
type Node struct {
	Name         string
	Addresses    []netip.Addr
	Open, Closed Pod

	podCIDRs []string // from the Node's spec
}

// Pod is the name and IP addresses of a test pod.
type Pod struct {
	Name      string
	Addresses []netip.Addr
}

// Check is a group of connections that is reported as one line of the results.
type Check struct {
	Name, Title string
	Ways        []Way
	// NotRun is the reason why the check cannot run, if Ways is empty.
	NotRun string
}

// Way is one test connection: a client pod's request and the expected response.
type Way struct {
	// From and To are the names of the client's node and of the destination, as shown in the output. Target is the
	// destination in the syntax of `kith why`.
	From, To, Target string
	// Pod is the name of the client pod.
	Pod      string
	Question echo.Question
	// Servers lists the pods from which the response may come. Source lists the client addresses that the server may
	// see. An empty list accepts any value.
	Servers []string
	Source  []netip.Addr
}

// Wrong describes how a reply differs from the expected one. It returns "" if the reply is correct.
func (w Way) Wrong(r echo.Reply) string {
	source, err := netip.ParseAddrPort(r.Saw)
	switch {
	case r.Error != "":
		return r.Error
	case w.Question.Kind == echo.Deny && !r.Silent:
		return fmt.Sprintf("%s is still reachable after %s", r.Server, w.Question.Within)
	case len(w.Servers) > 0 && !slices.Contains(w.Servers, r.Server):
		return fmt.Sprintf("got a response from %q, expected %s", r.Server, strings.Join(w.Servers, " or "))
	case len(w.Source) > 0 && (err != nil || !slices.Contains(w.Source, source.Addr())):
		return fmt.Sprintf("the source address was translated to %s", r.Saw)
	}
	return ""
}

const (
	// largeTransferBytes is the payload in each direction of the MTU check. It fills many full-size packets, but is too
	// small to disturb a production network.
	largeTransferBytes = 100_000
	// servicePort is the port of the test Services, for TCP and UDP.
	servicePort = 80
	// serviceName is the name of the Service whose backends are the open pods of all nodes.
	serviceName = "open"
)

// Checks returns the checks that run before the NetworkPolicy is created.
func Checks(p Place) []Check {
	return append(p.unavailableChecks(),
		p.podToPodCheck(Pods, "pod → pod over TCP", echo.Question{Network: "tcp"}),
		p.podToPodCheck(Pods, "pod → pod over UDP", echo.Question{Network: "udp"}),
		p.podToPodCheck(MTU, "pod → pod, large packets", echo.Question{Network: "tcp", Bytes: largeTransferBytes}),
		p.clusterIPCheck(),
		p.hairpinCheck(),
		p.nodePortCheck(NodePort, "pod → NodePort of each node", p.NodePort),
		p.nodePortCheck(HostPort, "pod → hostPort of each node", p.HostPort),
		p.dnsCheck(),
		p.externalCheck(),
	)
}

// unavailableChecks returns the checks that this cluster cannot run, so that they are reported as not run instead of
// being silently omitted.
func (p Place) unavailableChecks() []Check {
	var all []Check
	if len(p.Nodes) == 1 {
		all = append(all, Check{Name: Pods, Title: "pod → pod on another node", NotRun: "only one node"})
	}
	return slices.Concat(all, p.unavailableInFamily(netip.IPv4Unspecified()), p.unavailableInFamily(netip.IPv6Unspecified()))
}

// newRequest returns q with its address and timeout set. Its kind defaults to echo.Ask.
func (p Place) newRequest(q echo.Question, host string, port int) echo.Question {
	q.Kind = cmp.Or(q.Kind, echo.Ask)
	q.Address, q.Within = net.JoinHostPort(host, strconv.Itoa(port)), p.Patience
	return q
}

// whyTarget returns a test pod's port as a destination for `kith why`.
func (p Place) whyTarget(pod string, port int, network string) string {
	return fmt.Sprintf("%s/%s:%d/%s", p.Namespace, pod, port, strings.ToUpper(network))
}

// podConnections returns the connections from the client pod to the server pod, one for each shared IP family.
func (p Place) podConnections(from, to Node, client, server Pod, q echo.Question) []Way {
	var ways []Way
	for _, a := range destinationsFor(client, server.Addresses) {
		ways = append(ways, Way{
			From: from.Name, To: to.Name, Target: p.whyTarget(server.Name, echo.Port, q.Network), Pod: client.Name,
			Question: p.newRequest(q, a.String(), echo.Port), Servers: []string{server.Name}, Source: client.Addresses,
		})
	}
	return ways
}

// podToPodCheck returns a check of connections from each node to every other node, and to another pod on the same node.
// The server must see the client's own IP, without NAT.
func (p Place) podToPodCheck(name, title string, q echo.Question) Check {
	c := Check{Name: name, Title: title}
	for _, from := range p.Nodes {
		for _, to := range p.Nodes {
			server := to.Open
			if from.Name == to.Name {
				server = to.Closed
			}
			c.Ways = append(c.Ways, p.podConnections(from, to, from.Open, server, q)...)
		}
	}
	return c
}

func (p Place) openPodNames() []string {
	var all []string
	for _, n := range p.Nodes {
		all = append(all, n.Open.Name)
	}
	return all
}

// clusterIPCheck returns the check of connections to the Service's ClusterIP. The clients are the closed pods, which
// are not backends of the Service. hairpinCheck covers clients that are backends.
func (p Place) clusterIPCheck() Check {
	c := Check{Name: ClusterIP, Title: "pod → ClusterIP over TCP and UDP"}
	for _, n := range p.Nodes {
		for _, a := range destinationsFor(n.Closed, p.Service) {
			for _, network := range []string{"tcp", "udp"} {
				c.Ways = append(c.Ways, Way{
					From: n.Name, To: "Service " + serviceName, Pod: n.Closed.Name, Servers: p.openPodNames(),
					Target:   fmt.Sprintf("svc/%s:%d/%s", serviceName, servicePort, strings.ToUpper(network)),
					Question: p.newRequest(echo.Question{Network: network}, a.String(), servicePort),
				})
			}
		}
	}
	return c
}

// hairpinCheck returns the check in which each pod reaches itself through a Service that has only node-local backends.
func (p Place) hairpinCheck() Check {
	c := Check{Name: Hairpin, Title: "pod → ClusterIP → itself"}
	for _, n := range p.Nodes {
		for _, a := range destinationsFor(n.Open, p.Near) {
			c.Ways = append(c.Ways, Way{
				From: n.Name, To: "Service " + localServiceName, Pod: n.Open.Name, Servers: []string{n.Open.Name},
				Target:   fmt.Sprintf("svc/%s:%d", localServiceName, servicePort),
				Question: p.newRequest(echo.Question{Network: "tcp"}, a.String(), servicePort),
			})
		}
	}
	return c
}

// nodePortCheck returns the check of a port on every node's IPs. A NodePort may lead to any open pod, and a hostPort
// must lead to the open pod on that node.
func (p Place) nodePortCheck(name, title string, port int) Check {
	c := Check{Name: name, Title: title}
	for _, from := range p.Nodes {
		for _, to := range p.Nodes {
			// The client's node masquerades the connection, so it needs an IP of the family too.
			addresses := inSharedFamilies(to.Addresses, to.Open.Addresses, from.Closed.Addresses, from.Addresses)
			servers := []string{to.Open.Name}
			if name == NodePort {
				addresses, servers = inSharedFamilies(addresses, p.Service), p.openPodNames()
			}
			for _, a := range addresses {
				c.Ways = append(c.Ways, Way{
					From: from.Name, To: to.Name, Target: fmt.Sprintf("node/%s:%d", to.Name, port), Pod: from.Closed.Name,
					Question: p.newRequest(echo.Question{Network: "tcp"}, a.String(), port), Servers: servers,
				})
			}
		}
	}
	return c
}

func (p Place) dnsCheck() Check {
	c := Check{Name: DNS, Title: "pod → Service by DNS name"}
	for _, n := range p.Nodes {
		c.Ways = append(c.Ways, Way{
			From: n.Name, To: "Service " + serviceName, Target: fmt.Sprintf("svc/%s:%d", serviceName, servicePort), Pod: n.Closed.Name,
			Question: p.newRequest(echo.Question{Network: "tcp"}, serviceName+"."+p.Namespace, servicePort), Servers: p.openPodNames(),
		})
	}
	return c
}

func (p Place) externalCheck() Check {
	c := Check{Name: Outside, Title: "pod → external, " + strings.Join(p.Outside, ", ")}
	if len(p.Outside) == 0 {
		return Check{Name: Outside, Title: "pod → external", NotRun: "no external host is known: specify one with --outside HOST:PORT"}
	}
	for _, n := range p.Nodes {
		for _, host := range p.Outside {
			c.Ways = append(c.Ways, Way{
				From: n.Name, To: host, Target: host, Pod: n.Closed.Name,
				Question: echo.Question{Kind: echo.Connect, Network: "tcp", Address: host, Within: p.Patience},
			})
		}
	}
	return c
}

// throughputCheck returns the check that measures one connection for one second.
func throughputCheck(p Place) Check {
	from, to := p.Nodes[0], p.Nodes[len(p.Nodes)-1]
	c := Check{Name: Throughput, Title: "throughput of one connection"}
	if ways := p.podConnections(from, to, from.Open, to.Closed, echo.Question{Kind: echo.Measure, Network: "tcp"}); len(ways) > 0 {
		c.Ways = ways[:1]
	}
	return c
}
