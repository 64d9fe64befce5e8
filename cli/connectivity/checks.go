// Package connectivity implements the checks of `kith test`. It starts pods on each node, makes them connect over every
// path that a cluster offers, and reports the paths that fail.
//
// Input: a Cluster, which consists of typed clients and a few callbacks. Output: a Result for each check as soon as it
// completes, and a final Report. [basicChecks] returns the connections to test as data, and is the place to see what
// the command covers.
//
// Invariants:
//   - Every object is created in one new namespace. Nothing else is deleted, except for namespaces that killed runs
//     left behind.
//   - A check that could not run is never reported as passed.
//
// Out of scope: printing the results (cli/connectivity/testcmd), and the program that runs in the pods (echo).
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

// topology holds the nodes with their test pods, and the Services and ports whose backends are the open
// pods (the pods that no policy selects).
type topology struct {
	Namespace string
	Nodes     []node
	// ServiceIPs are the ClusterIPs of the Service whose backends are all open pods. LocalServiceIPs are those of a
	// second Service, which forwards only to the open pod on the client's node.
	ServiceIPs, LocalServiceIPs []netip.Addr
	NodePort                    int
	HostPort                    int
	// ExternalHosts have the form HOST:PORT.
	ExternalHosts []string
	// Timeout is how long a check retries before it fails.
	Timeout time.Duration
}

// node is a node with its two test pods. OpenPod is never selected by a policy, and ClosedPod is isolated by
// the policy checks.
type node struct {
	Name               string
	Addresses          []netip.Addr
	OpenPod, ClosedPod pod

	podCIDRs []string // from the Node's spec
}

// pod is the name and IP addresses of a test pod.
type pod struct {
	Name      string
	Addresses []netip.Addr
}

// check is a group of connections that is reported as one line of the results.
type check struct {
	Name, Title string
	Connections []connection
	// SkipReason is the reason why the check cannot run, if Connections is empty.
	SkipReason string
}

// connection is a client pod's request and the expected response.
type connection struct {
	// From and To are the names of the client's node and of the destination, as shown in the output. Target is the
	// destination in the syntax of `kith why`.
	From, To, Target string
	// Pod is the name of the client pod.
	Pod     string
	Request echo.Request
	// Servers lists the pods from which the response may come. Source lists the client addresses that the server may
	// see. An empty list accepts any value.
	Servers []string
	Source  []netip.Addr
}

// mismatch describes how a reply differs from the expected one. It returns "" if the reply is correct.
func (c connection) mismatch(r echo.Reply) string {
	source, err := netip.ParseAddrPort(r.ClientAddress)
	switch {
	case r.Error != "":
		return r.Error
	case c.Request.Kind == echo.ExpectBlocked && !r.Unresponsive:
		return fmt.Sprintf("%s is still reachable after %s", r.Server, c.Request.Timeout)
	case len(c.Servers) > 0 && !slices.Contains(c.Servers, r.Server):
		return fmt.Sprintf("got a response from %q, expected %s", r.Server, strings.Join(c.Servers, " or "))
	case len(c.Source) > 0 && (err != nil || !slices.Contains(c.Source, source.Addr())):
		return fmt.Sprintf("the source address was translated to %s", r.ClientAddress)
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

// basicChecks returns the checks that run before the NetworkPolicy is created.
func basicChecks(t topology) []check {
	return append(t.unavailableChecks(),
		t.podToPodCheck(Pods, "pod → pod over TCP", echo.Request{Network: "tcp"}),
		t.podToPodCheck(Pods, "pod → pod over UDP", echo.Request{Network: "udp"}),
		t.podToPodCheck(MTU, "pod → pod, large packets", echo.Request{Network: "tcp", Bytes: largeTransferBytes}),
		t.clusterIPCheck(),
		t.hairpinCheck(),
		t.nodePortCheck(NodePort, "pod → NodePort of each node", t.NodePort),
		t.nodePortCheck(HostPort, "pod → hostPort of each node", t.HostPort),
		t.dnsCheck(),
		t.externalCheck(),
	)
}

// unavailableChecks returns the checks that this cluster cannot run, so that they are reported as not run instead of
// being silently omitted.
func (t topology) unavailableChecks() []check {
	var all []check
	if len(t.Nodes) == 1 {
		all = append(all, check{Name: Pods, Title: "pod → pod on another node", SkipReason: "only one node"})
	}
	return slices.Concat(all, t.unavailableInFamily(netip.IPv4Unspecified()), t.unavailableInFamily(netip.IPv6Unspecified()))
}

// newRequest returns req with its address and timeout set. Its kind defaults to echo.ExpectResponse.
func (t topology) newRequest(req echo.Request, host string, port int) echo.Request {
	req.Kind = cmp.Or(req.Kind, echo.ExpectResponse)
	req.Address, req.Timeout = net.JoinHostPort(host, strconv.Itoa(port)), t.Timeout
	return req
}

// whyTarget returns a test pod's port as a destination for `kith why`.
func (t topology) whyTarget(pod string, port int, network string) string {
	return fmt.Sprintf("%s/%s:%d/%s", t.Namespace, pod, port, strings.ToUpper(network))
}

// podConnections returns the connections from the client pod to the server pod, one for each shared IP family.
func (t topology) podConnections(from, to node, client, server pod, req echo.Request) []connection {
	var connections []connection
	for _, a := range destinationsFor(client, server.Addresses) {
		connections = append(connections, connection{
			From: from.Name, To: to.Name, Target: t.whyTarget(server.Name, echo.Port, req.Network), Pod: client.Name,
			Request: t.newRequest(req, a.String(), echo.Port), Servers: []string{server.Name}, Source: client.Addresses,
		})
	}
	return connections
}

// podToPodCheck returns a check of connections from each node to every other node, and to another pod on the same node.
// The server must see the client's own IP, without NAT.
func (t topology) podToPodCheck(name, title string, req echo.Request) check {
	c := check{Name: name, Title: title}
	for _, from := range t.Nodes {
		for _, to := range t.Nodes {
			server := to.OpenPod
			if from.Name == to.Name {
				server = to.ClosedPod
			}
			c.Connections = append(c.Connections, t.podConnections(from, to, from.OpenPod, server, req)...)
		}
	}
	return c
}

func (t topology) openPodNames() []string {
	var all []string
	for _, n := range t.Nodes {
		all = append(all, n.OpenPod.Name)
	}
	return all
}

// clusterIPCheck returns the check of connections to the Service's ClusterIP. The clients are the closed pods, which
// are not backends of the Service. hairpinCheck covers clients that are backends.
func (t topology) clusterIPCheck() check {
	c := check{Name: ClusterIP, Title: "pod → ClusterIP over TCP and UDP"}
	for _, n := range t.Nodes {
		for _, a := range destinationsFor(n.ClosedPod, t.ServiceIPs) {
			for _, network := range []string{"tcp", "udp"} {
				c.Connections = append(c.Connections, connection{
					From: n.Name, To: "Service " + serviceName, Pod: n.ClosedPod.Name, Servers: t.openPodNames(),
					Target:  fmt.Sprintf("svc/%s:%d/%s", serviceName, servicePort, strings.ToUpper(network)),
					Request: t.newRequest(echo.Request{Network: network}, a.String(), servicePort),
				})
			}
		}
	}
	return c
}

// hairpinCheck returns the check in which each pod reaches itself through a Service that has only node-local backends.
func (t topology) hairpinCheck() check {
	c := check{Name: Hairpin, Title: "pod → ClusterIP → itself"}
	for _, n := range t.Nodes {
		for _, a := range destinationsFor(n.OpenPod, t.LocalServiceIPs) {
			c.Connections = append(c.Connections, connection{
				From: n.Name, To: "Service " + localServiceName, Pod: n.OpenPod.Name, Servers: []string{n.OpenPod.Name},
				Target:  fmt.Sprintf("svc/%s:%d", localServiceName, servicePort),
				Request: t.newRequest(echo.Request{Network: "tcp"}, a.String(), servicePort),
			})
		}
	}
	return c
}

// nodePortCheck returns the check of a port on every node's IPs. A NodePort may lead to any open pod, and a hostPort
// must lead to the open pod on that node.
func (t topology) nodePortCheck(name, title string, port int) check {
	c := check{Name: name, Title: title}
	for _, from := range t.Nodes {
		for _, to := range t.Nodes {
			// The client's node masquerades the connection, so it needs an IP of the family too.
			addresses := inSharedFamilies(to.Addresses, to.OpenPod.Addresses, from.ClosedPod.Addresses, from.Addresses)
			servers := []string{to.OpenPod.Name}
			if name == NodePort {
				addresses, servers = inSharedFamilies(addresses, t.ServiceIPs), t.openPodNames()
			}
			for _, a := range addresses {
				c.Connections = append(c.Connections, connection{
					From: from.Name, To: to.Name, Target: fmt.Sprintf("node/%s:%d", to.Name, port), Pod: from.ClosedPod.Name,
					Request: t.newRequest(echo.Request{Network: "tcp"}, a.String(), port), Servers: servers,
				})
			}
		}
	}
	return c
}

func (t topology) dnsCheck() check {
	c := check{Name: DNS, Title: "pod → Service by DNS name"}
	for _, n := range t.Nodes {
		c.Connections = append(c.Connections, connection{
			From: n.Name, To: "Service " + serviceName, Target: fmt.Sprintf("svc/%s:%d", serviceName, servicePort), Pod: n.ClosedPod.Name,
			Request: t.newRequest(echo.Request{Network: "tcp"}, serviceName+"."+t.Namespace, servicePort), Servers: t.openPodNames(),
		})
	}
	return c
}

func (t topology) externalCheck() check {
	c := check{Name: Outside, Title: "pod → external, " + strings.Join(t.ExternalHosts, ", ")}
	if len(t.ExternalHosts) == 0 {
		return check{Name: Outside, Title: "pod → external", SkipReason: "no external host is known: specify one with --outside HOST:PORT"}
	}
	for _, n := range t.Nodes {
		for _, host := range t.ExternalHosts {
			c.Connections = append(c.Connections, connection{
				From: n.Name, To: host, Target: host, Pod: n.ClosedPod.Name,
				Request: echo.Request{Kind: echo.Connect, Network: "tcp", Address: host, Timeout: t.Timeout},
			})
		}
	}
	return c
}

// throughputCheck returns the check that measures one connection for one second.
func throughputCheck(t topology) check {
	from, to := t.Nodes[0], t.Nodes[len(t.Nodes)-1]
	c := check{Name: Throughput, Title: "throughput of one connection"}
	if connections := t.podConnections(from, to, from.OpenPod, to.ClosedPod, echo.Request{Kind: echo.MeasureThroughput, Network: "tcp"}); len(connections) > 0 {
		c.Connections = connections[:1]
	}
	return c
}
