// Package connectivity is `kith test`: it has pods ask each other in every way that a cluster offers, and says which ways fail.
//
// Input: a cluster, as typed clients and a few functions. Output: a Result for each check, as soon as it is there, and a Report.
// Checks returns what is asked, as a value: that is where to look for what the command means.
//
// Invariants: all that it makes lies in one namespace, which it has made itself; it removes nothing else but namespaces that other runs
// left behind. What could not be asked is not called passed.
//
// Out of scope: how a person reads the results (cmd/kith), and what runs in the pods (echo).
package connectivity

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/cmd/kith/connectivity/echo"
)

// The names of the checks, as --only takes them.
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
	Policy    = "policy"
	Tunnel    = "tunnel"
	// NodeTraffic is reported together with Tunnel, if an agent has encryptNodes set.
	NodeTraffic = "node-traffic"
	Throughput  = "throughput"
)

// Names returns the names of all checks that can be chosen. Agents and Start are always there.
func Names() []string {
	return []string{Pods, MTU, ClusterIP, Hairpin, NodePort, HostPort, DNS, Outside, Policy, Tunnel, Throughput}
}

// Place is where the test runs: nodes, each with a pod that anybody may reach and one that gets a policy, and what leads to the former.
type Place struct {
	Namespace string
	Nodes     []Node
	// Service leads to every open pod, Near only to that of the asking pod's node.
	Service, Near []netip.Addr
	NodePort      int
	HostPort      int
	// Outside are hosts with ports.
	Outside []string
	// Patience is how long a check tries before it fails.
	Patience time.Duration
}

// Node is a node with its two pods.
type Node struct {
	Name         string
	Addresses    []netip.Addr
	Open, Closed Pod
}

// Pod is a pod of the test.
type Pod struct {
	Name      string
	Addresses []netip.Addr
}

// Check is what one line of the result stands for.
type Check struct {
	Name, Title string
	Ways        []Way
	// NotRun says why there are no ways.
	NotRun string
}

// Way is one question of one pod, and the answer that it should get.
type Way struct {
	// From and To are what a person calls both ends; Target is what `kith why` calls the other one.
	From, To, Target string
	// Pod asks.
	Pod      string
	Question echo.Question
	// Servers are the pods of which one must answer, and Source the addresses under which it may see the asking pod; none: any.
	Servers []string
	Source  []netip.Addr
}

// Wrong says what is wrong with a reply; empty: nothing.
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
	// full is how many bytes go each way where large packets are to pass: enough for some, and little for a network in use.
	full = 100_000
	// servicePort is the Service's port, by TCP and by UDP.
	servicePort = 80
	// serviceName is the Service's name.
	serviceName = "open"
)

// Checks returns what the pods are to ask before there is a policy.
func Checks(p Place) []Check {
	return append(p.missing(),
		p.podToPod(Pods, "pod → pod over TCP", echo.Question{Network: "tcp"}),
		p.podToPod(Pods, "pod → pod over UDP", echo.Question{Network: "udp"}),
		p.podToPod(MTU, "pod → pod, large packets", echo.Question{Network: "tcp", Bytes: full}),
		p.toService(),
		p.toItself(),
		p.toNodes(NodePort, "pod → NodePort of each node", p.NodePort),
		p.toNodes(HostPort, "pod → hostPort of each node", p.HostPort),
		p.byName(),
		p.toOutside(),
	)
}

// missing are the ways that this cluster has not: what was not asked must not look as if it had passed.
func (p Place) missing() []Check {
	var all []Check
	if len(p.Nodes) == 1 {
		all = append(all, Check{Name: Pods, Title: "pod → pod on another node", NotRun: "only one node"})
	}
	for family, like := range map[string]netip.Addr{"IPv4": netip.IPv4Unspecified(), "IPv6": netip.IPv6Unspecified()} {
		if !hasFamily(p.Nodes[0].Open.Addresses, like) {
			all = append(all, Check{Name: Pods, Title: "pod → pod over " + family, NotRun: "pods have no " + family + " addresses"})
		}
	}
	return all
}

// question completes what most questions have in common.
func (p Place) question(q echo.Question, host string, port int) echo.Question {
	if q.Kind == "" {
		q.Kind = echo.Ask
	}
	q.Address, q.Within = net.JoinHostPort(host, strconv.Itoa(port)), p.Patience
	return q
}

// target is what `kith why` calls a pod of the test.
func (p Place) target(pod string, port int, network string) string {
	return fmt.Sprintf("%s/%s:%d/%s", p.Namespace, pod, port, strings.ToUpper(network))
}

// between are the ways from a pod to another, one for each family.
func (p Place) between(from, to Node, asks, answers Pod, q echo.Question) []Way {
	var ways []Way
	for _, a := range answers.Addresses {
		ways = append(ways, Way{
			From: from.Name, To: to.Name, Target: p.target(answers.Name, echo.Port, q.Network), Pod: asks.Name,
			Question: p.question(q, a.String(), echo.Port), Servers: []string{answers.Name}, Source: asks.Addresses,
		})
	}
	return ways
}

// podToPod: from each node to each other one, and to another pod of the same node. The server sees the pod's own address.
func (p Place) podToPod(name, title string, q echo.Question) Check {
	c := Check{Name: name, Title: title}
	for _, from := range p.Nodes {
		for _, to := range p.Nodes {
			answers := to.Open
			if from.Name == to.Name {
				answers = to.Closed
			}
			c.Ways = append(c.Ways, p.between(from, to, from.Open, answers, q)...)
		}
	}
	return c
}

func (p Place) openPods() []string {
	var all []string
	for _, n := range p.Nodes {
		all = append(all, n.Open.Name)
	}
	return all
}

// toService: the pods that ask are not behind the Service: that is another check.
func (p Place) toService() Check {
	c := Check{Name: ClusterIP, Title: "pod → ClusterIP over TCP and UDP"}
	for _, n := range p.Nodes {
		for _, a := range p.Service {
			for _, network := range []string{"tcp", "udp"} {
				c.Ways = append(c.Ways, Way{
					From: n.Name, To: "Service " + serviceName, Pod: n.Closed.Name, Servers: p.openPods(),
					Target:   fmt.Sprintf("svc/%s:%d/%s", serviceName, servicePort, strings.ToUpper(network)),
					Question: p.question(echo.Question{Network: network}, a.String(), servicePort),
				})
			}
		}
	}
	return c
}

// toItself: a Service that leads only to pods of the same node leads each pod to itself.
func (p Place) toItself() Check {
	c := Check{Name: Hairpin, Title: "pod → ClusterIP → itself"}
	for _, n := range p.Nodes {
		for _, a := range p.Near {
			c.Ways = append(c.Ways, Way{
				From: n.Name, To: "Service " + nearName, Pod: n.Open.Name, Servers: []string{n.Open.Name},
				Target:   fmt.Sprintf("svc/%s:%d", nearName, servicePort),
				Question: p.question(echo.Question{Network: "tcp"}, a.String(), servicePort),
			})
		}
	}
	return c
}

// toNodes: a NodePort leads from each node to any of the open pods, a host port to that of the node.
func (p Place) toNodes(name, title string, port int) Check {
	c := Check{Name: name, Title: title}
	for _, from := range p.Nodes {
		for _, to := range p.Nodes {
			servers := p.openPods()
			if name == HostPort {
				servers = []string{to.Open.Name}
			}
			for _, a := range to.Addresses {
				if !hasFamily(from.Closed.Addresses, a) {
					continue
				}
				c.Ways = append(c.Ways, Way{
					From: from.Name, To: to.Name, Target: fmt.Sprintf("node/%s:%d", to.Name, port), Pod: from.Closed.Name,
					Question: p.question(echo.Question{Network: "tcp"}, a.String(), port), Servers: servers,
				})
			}
		}
	}
	return c
}

func (p Place) byName() Check {
	c := Check{Name: DNS, Title: "pod → Service by DNS name"}
	for _, n := range p.Nodes {
		c.Ways = append(c.Ways, Way{
			From: n.Name, To: "Service " + serviceName, Target: fmt.Sprintf("svc/%s:%d", serviceName, servicePort), Pod: n.Closed.Name,
			Question: p.question(echo.Question{Network: "tcp"}, serviceName+"."+p.Namespace, servicePort), Servers: p.openPods(),
		})
	}
	return c
}

func (p Place) toOutside() Check {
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

// throughput is one connection for one second.
func throughput(p Place) Check {
	from, to := p.Nodes[0], p.Nodes[len(p.Nodes)-1]
	c := Check{Name: Throughput, Title: "throughput of one connection"}
	if ways := p.between(from, to, from.Open, to.Closed, echo.Question{Kind: echo.Measure, Network: "tcp"}); len(ways) > 0 {
		c.Ways = ways[:1]
	}
	return c
}

func hasFamily(all []netip.Addr, like netip.Addr) bool {
	return slices.ContainsFunc(all, func(a netip.Addr) bool { return a.Is4() == like.Is4() })
}
