package suggestcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// exposedPort is a port that a host outside the cluster can connect to.
type exposedPort struct {
	number   int32
	protocol corev1.Protocol
	scope
}

// scope holds the fields from and to of a rule, as YAML lists. An empty field matches all addresses.
type scope struct{ from, to string }

func cidrList(all []netip.Prefix) string {
	if len(all) == 0 {
		return ""
	}
	text, _ := json.Marshal(all) // cannot fail
	return strings.ReplaceAll(string(text), ",", ", ")
}

// portUsers names the Services, pods or nodes that expose each port.
type portUsers map[exposedPort][]string

func portOf(number int32, protocol corev1.Protocol) exposedPort {
	return exposedPort{number: number, protocol: cmp.Or(protocol, corev1.ProtocolTCP)}
}

func (u portUsers) add(p exposedPort, user string) {
	if p.number != 0 && !slices.Contains(u[p], user) {
		u[p] = append(u[p], user)
	}
}

// FirewallDraft is what a group of nodes exposes.
type FirewallDraft struct {
	// Gaps has an error for each node whose sockets are unknown.
	Gaps []error

	selector                                       *metav1.LabelSelector
	loadBalancers, nodePorts, hostPorts, listeners portUsers
	// hostPods names the hostNetwork pods that declare each port, and metricsPorts the ports that they declare for
	// metrics.
	hostPods        portUsers
	metricsPorts    map[exposedPort]bool
	managementPorts []uint16
	nodeAddresses   []string
}

func newFirewallDraft(selector *metav1.LabelSelector) *FirewallDraft {
	return &FirewallDraft{
		selector: selector, loadBalancers: portUsers{}, nodePorts: portUsers{}, hostPorts: portUsers{}, listeners: portUsers{},
		hostPods: portUsers{}, metricsPorts: map[exposedPort]bool{},
	}
}

// DraftFirewall reads the ports that the nodes with the given labels expose.
func DraftFirewall(ctx context.Context, client *cluster.Client, nodeLabels string) (*FirewallDraft, error) {
	selector, err := parseNodeSelector(nodeLabels)
	if err != nil {
		return nil, fmt.Errorf("-l %s: %w", nodeLabels, err)
	}
	var nodes []string
	d := newFirewallDraft(selector)
	if err := cluster.EachItem(ctx, client.API.CoreV1().Nodes().List, metav1.ListOptions{LabelSelector: nodeLabels}, func(n *corev1.Node) error {
		nodes = append(nodes, n.Name)
		for _, a := range n.Status.Addresses {
			d.nodeAddresses = append(d.nodeAddresses, a.Address)
		}
		return nil
	}); err != nil {
		return nil, cluster.RequestError("list", cluster.Nodes, err)
	}
	agents, err := client.Agents(ctx)
	if err != nil {
		return nil, err
	}
	if agents = slices.DeleteFunc(agents, func(a cluster.Agent) bool { return !slices.Contains(nodes, a.Node) }); len(agents) == 0 {
		return nil, fmt.Errorf("no node that runs Kith has the labels %q", nodeLabels)
	}
	exposures, failed := client.Exposures(ctx, agents)
	for i, a := range agents {
		d.addNode(a.Node, exposures[i])
	}
	d.Gaps = slices.DeleteFunc(failed, func(err error) bool { return err == nil })
	servicesErr := cluster.EachItem(ctx, client.API.CoreV1().Services("").List, metav1.ListOptions{}, func(s *corev1.Service) error { d.addService(s); return nil })
	podsErr := cluster.EachItem(ctx, client.API.CoreV1().Pods("").List, metav1.ListOptions{}, func(p *corev1.Pod) error {
		if slices.Contains(nodes, p.Spec.NodeName) {
			d.addPod(p)
		}
		return nil
	})
	return d, errors.Join(cluster.RequestError("list", cluster.Services, servicesErr), cluster.RequestError("list", cluster.Pods, podsErr))
}

// parseNodeSelector is like metav1.ParseToLabelSelector, but also accepts the operator !=.
func parseNodeSelector(text string) (*metav1.LabelSelector, error) {
	requirements, err := labels.ParseToRequirements(text)
	if err != nil {
		return nil, err
	}
	var terms []string
	for _, r := range requirements {
		term := r.String()
		if key, value, found := strings.Cut(term, "!="); found {
			term = key + " notin (" + value + ")"
		}
		terms = append(terms, term)
	}
	return metav1.ParseToLabelSelector(strings.Join(terms, ","))
}

func (d *FirewallDraft) addNode(name string, e agentapi.HostExposure) {
	d.managementPorts = slices.Compact(slices.Sorted(slices.Values(append(d.managementPorts, e.ManagementPorts...))))
	for _, l := range e.Listeners {
		if port := l.Address.Port(); l.Protocol == "UDP" || l.Protocol == "TCP" && !slices.Contains(e.ManagementPorts, port) {
			d.listeners.add(portOf(int32(port), corev1.Protocol(l.Protocol)), name)
		}
	}
}

// addService adds a Service's ports. The nodes must have been added.
func (d *FirewallDraft) addService(s *corev1.Service) {
	name, clients := s.Namespace+"/"+s.Name, cidrList(sourceRanges(s))
	for _, p := range s.Spec.Ports {
		nodePort, port := portOf(p.NodePort, p.Protocol), portOf(p.Port, p.Protocol)
		if nodePort.from = clients; clients != "" {
			d.nodePorts.add(nodePort, name+" (add its load balancer's addresses if it is a proxy)")
		} else {
			d.nodePorts.add(nodePort, name)
		}
		if len(s.Spec.ExternalIPs) == 0 { // source ranges do not apply to external IPs
			port.from = clients
		}
		if d.internalProgram(port) != "" {
			port.to = cidrList(d.ownAddresses(s))
		}
		if s.Spec.Type == corev1.ServiceTypeLoadBalancer || len(s.Spec.ExternalIPs) > 0 {
			d.loadBalancers.add(port, name)
		}
	}
	d.nodePorts.add(portOf(s.Spec.HealthCheckNodePort, corev1.ProtocolTCP), name+" (health check)")
	delete(d.listeners, portOf(s.Spec.HealthCheckNodePort, corev1.ProtocolTCP))
}

// sourceRanges returns the clients to which a load balancer is restricted, or nil.
func sourceRanges(s *corev1.Service) (all []netip.Prefix) {
	texts := s.Spec.LoadBalancerSourceRanges
	if len(texts) == 0 {
		texts = strings.Split(s.Annotations[corev1.AnnotationLoadBalancerSourceRangesKey], ",")
	}
	for _, text := range texts {
		if cidr, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil && s.Spec.Type == corev1.ServiceTypeLoadBalancer {
			all = append(all, cidr.Masked())
		}
	}
	return all
}

// ownAddresses returns a Service's load balancer and external IPs, except those that are also a Node's.
func (d *FirewallDraft) ownAddresses(s *corev1.Service) (all []netip.Prefix) {
	texts := slices.Clone(s.Spec.ExternalIPs)
	for _, ingress := range s.Status.LoadBalancer.Ingress {
		texts = append(texts, ingress.IP)
	}
	for _, text := range texts {
		if addr, err := netip.ParseAddr(text); err == nil && !slices.Contains(d.nodeAddresses, text) {
			all = append(all, nodefirewall.HostPrefix(addr))
		}
	}
	return all
}

// addPod adds a pod's hostPorts. The ports of a hostNetwork pod only describe the node's sockets, which already include
// those on which the pod listens.
func (d *FirewallDraft) addPod(p *corev1.Pod) {
	if p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
		return
	}
	for _, container := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		for _, port := range container.Ports {
			if p.Spec.HostNetwork {
				declared := portOf(port.ContainerPort, port.Protocol)
				d.hostPods.add(declared, p.Namespace+"/"+p.Name)
				d.metricsPorts[declared] = d.metricsPorts[declared] || strings.Contains(port.Name, "metrics") || port.Name == "monitoring"
			} else if ip, _ := netip.ParseAddr(port.HostIP); !ip.IsLoopback() {
				d.hostPorts.add(portOf(port.HostPort, port.Protocol), p.Namespace+"/"+p.Name)
			}
		}
	}
}

// internalProgram names the program that listens on a port of the nodes, if the program normally has no clients outside
// the cluster. A rule without destinations opens its port on every address, so such a rule for a Service on the same
// port would also expose the program.
func (d *FirewallDraft) internalProgram(p exposedPort) string {
	const firstEphemeralPort, lastEphemeralPort = 32768, 60999
	switch {
	case p.to != "":
		return ""
	case p.protocol == corev1.ProtocolTCP && slices.Contains(d.managementPorts, uint16(p.number)):
		return "the nodes' management port, even if you restrict it"
	case d.listeners[portOf(p.number, p.protocol)] == nil:
		return ""
	case p.protocol == corev1.ProtocolUDP && firstEphemeralPort <= p.number && p.number <= lastEphemeralPort:
		return "what is probably a client's socket; allow it if it is a VPN"
	}
	program := map[int32]string{
		111: "rpcbind", 2379: "etcd", 2380: "etcd", 2381: "etcd", 5355: "LLMNR", 7946: "memberlist", 9100: "node-exporter",
		10248: "kubelet", 10249: "kube-proxy", 10250: "kubelet", 10255: "kubelet",
		10256: "kube-proxy; a cloud's load balancer may use it for health checks",
		10257: "kube-controller-manager", 10258: "cloud-controller-manager", 10259: "kube-scheduler",
	}[p.number]
	if program == "" && d.metricsPorts[portOf(p.number, p.protocol)] {
		return "metrics"
	}
	return program
}

func (u portUsers) sorted() []exposedPort {
	return slices.SortedFunc(maps.Keys(u), func(a, b exposedPort) int {
		return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to), cmp.Compare(a.number, b.number), cmp.Compare(a.protocol, b.protocol))
	})
}

func (u portUsers) line(p exposedPort) string {
	return fmt.Sprintf("- {port: %d, protocol: %s} # %s", p.number, p.protocol, output.Abbreviate(u[p]))
}

// YAML returns a NodeFirewall in audit mode, with a comment for each port.
func (d *FirewallDraft) YAML() []byte {
	var b bytes.Buffer
	selector, _ := json.Marshal(d.selector) // cannot fail
	name, matchAll := "nodes", "matchAll: [nodes]\n"
	// The name includes a hash of the selector, so that drafts for different nodes do not replace each other.
	if string(selector) != "{}" {
		name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE(selector))
		matchAll = ""
	}
	fmt.Fprintf(&b, "apiVersion: %s\nkind: %s\nmetadata:\n  name: %s\n  annotations:\n    %s: audit\nexplicit: true\n%sspec:\n  nodeSelector: %s\n  ingress:\n",
		nodefirewall.APIVersion, nodefirewall.Kind, name, identity.ModeKey, matchAll, selector)
	listeners := maps.Clone(d.listeners)
	for p, nodes := range d.listeners {
		if pods := d.hostPods[p]; pods != nil {
			listeners[p] = []string{output.Abbreviate(pods) + " on " + output.Abbreviate(nodes)}
		}
	}
	var closed []string
	for _, section := range []struct {
		title string
		ports portUsers
	}{{"Load balancer and external IPs", d.loadBalancers}, {"NodePorts", d.nodePorts}, {"hostPorts", d.hostPorts}, {"Node processes and hostNetwork pods", listeners}} {
		var scopes []scope
		open := map[scope][]string{}
		for _, p := range section.ports.sorted() {
			if use := d.internalProgram(p); use != "" {
				closed = append(closed, section.ports.line(p)+"; a rule would expose "+use)
			} else {
				scopes, open[p.scope] = append(scopes, p.scope), append(open[p.scope], section.ports.line(p))
			}
		}
		for _, s := range slices.Compact(scopes) {
			s.writeRules(&b, section.title, open[s])
		}
	}
	if len(closed) > 0 {
		fmt.Fprintf(&b, "  # Left closed. Nodes and pods reach these ports without a rule.\n  # %s\n", strings.Join(closed, "\n  # "))
	}
	fmt.Fprintf(&b, "  # The management ports, TCP %v, stay open to all unless you restrict them:\n  # management: {from: [198.51.100.0/24]}\n", d.managementPorts)
	return b.Bytes()
}

func (s scope) writeRules(w io.Writer, title string, ports []string) {
	for chunk := range slices.Chunk(ports, nodefirewall.MaxPortsPerRule) {
		fmt.Fprintf(w, "  # %s\n  - from: %s\n", title, cmp.Or(s.from, `[0.0.0.0/0, "::/0"]`))
		if s.to != "" {
			fmt.Fprintf(w, "    to: %s\n", s.to)
		}
		fmt.Fprintf(w, "    ports:\n    %s\n", strings.Join(chunk, "\n    "))
	}
}
