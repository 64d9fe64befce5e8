package whyservices

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// Scenario is the pods, Services and addresses of a list of cases.
type Scenario struct {
	c          *fixture.Cluster
	instances  []instance
	netns      map[string]string       // by client or backend
	podIPs     map[string][]netip.Addr // by backend
	clusterIPs map[string][]string     // by Service
	nodePorts  map[string][]string     // by Service
	nameServer string
}

// Create sets up all cases at once, and removes their objects when the test ends.
func Create(c *fixture.Cluster, cases []Case) *Scenario {
	s := &Scenario{c: c, netns: map[string]string{outside: c.OutsideNetns()}, podIPs: map[string][]netip.Addr{}}
	for i, one := range cases {
		s.instances = append(s.instances, newInstance(one, i))
	}
	c.T.Cleanup(func() {
		_, err := c.Kubectl(context.Background(), "delete", "services,endpointslices", "-l", label, "--wait=false", "--ignore-not-found")
		c.Must(err)
		_, err = c.Kubectl(context.Background(), "delete", "pods,networkpolicies", "-l", label, "--now", "--ignore-not-found", fmt.Sprint("--timeout=", fixture.WaitTimeout))
		c.Must(err)
	})
	s.nameServer = c.MustKubectl("-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	s.addExternalIPs()
	s.startPods()
	s.createServices()
	c.Await("the EndpointSlices are complete", s.checkEndpoints)
	s.clusterIPs = s.list("services", "{.metadata.name} {.spec.clusterIPs[*]}")
	s.nodePorts = s.list("services", "{.metadata.name} {.spec.ports[*].nodePort}")
	// Watches deliver changes in order, so a kube-proxy that serves the last Service knows all the others.
	c.MustApply(s.serviceManifest(lastService()))
	return s
}

// lastService is created after the cases' Services, and always works.
func lastService() instance {
	return newInstance(withDefaults([]Case{{target: clusterIP}})[0], 999)
}

// nodeOf returns the index of a pod's node, or of an entry node.
func nodeOf(value string) int {
	if strings.HasPrefix(value, remoteNode) {
		return 0
	}
	return 1
}

// externalIPs returns the external or load balancer IPs of a case. Services share them on different ports.
func (s *Scenario) externalIPs(c Case) []netip.Addr {
	const firstAssigned, firstRouted = 10, 12
	first := firstAssigned
	if c[feature] == routedIP {
		first = firstRouted
	}
	return inFamilies(s.c.SpareAddresses(first+nodeOf(c[entryNode])), c.families()...)
}

func (s *Scenario) addExternalIPs() {
	for _, node := range entryNode.values() {
		for _, ip := range s.externalIPs(Case{entryNode: node, serviceFamilies: both}) {
			address, options := fmt.Sprintf("%s/%d dev eth0", ip, ip.BitLen()), ""
			if ip.Is6() {
				options = " nodad preferred_lft 0" // the node must not choose it as a source IP
			}
			s.c.WithNodeChange(nodeOf(node), "ip address replace "+address+options, "ip address delete "+address)
		}
		s.routeFromOutside(s.externalIPs(Case{entryNode: node, serviceFamilies: both, feature: routedIP}), nodeOf(node))
	}
}

func (s *Scenario) routeFromOutside(ips []netip.Addr, node int) {
	for _, ip := range ips {
		gateway := inFamilies(s.c.Members[node].Addresses, familyOf(ip))[0]
		route := func(verb string) {
			_, err := s.c.OutsideRun(context.Background(), "ip", "route", verb, ip.String(), "via", gateway.String())
			s.c.Must(err)
		}
		route("replace")
		s.c.T.Cleanup(func() { route("delete") })
	}
}

func (s *Scenario) startPods() {
	names := []string{ready, terminating}
	for _, in := range s.instances {
		names = append(names, in.backends()...)
		if !in.is(client, outside) {
			names = append(names, in.Case[client])
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	manifest := policyManifest()
	for _, name := range names {
		manifest += s.podManifest(name)
	}
	s.c.MustApply(manifest)
	s.c.KubectlWithTimeout("wait", "--for=condition=ContainersReady", "pods", "-l", label)
	ips := s.list("pods", "{.metadata.name} {.status.podIPs[*].ip}")
	for _, name := range names {
		s.netns[name] = s.c.RunningPodNetns(s.c.NodeName(nodeOf(name)), prefix+name)
		if slices.Contains(backendPods(), name) {
			s.podIPs[name] = parseIPs(ips[prefix+name])
			s.routeFromOutside(s.podIPs[name], nodeOf(name))
			s.listen(name)
		}
	}
	s.c.MustKubectl("delete", "pod", prefix+terminating, "--grace-period=86400", "--wait=false")
	s.c.T.Cleanup(s.killTerminatingPod)
}

// killTerminatingPod ends the pod's process, because a second deletion does not shorten the kubelet's wait for it.
func (s *Scenario) killTerminatingPod() {
	podNetns, err := os.Readlink(s.netns[terminating])
	s.c.Must(err)
	pids, err := s.c.Processes(s.c.NodeName(nodeOf(terminating)), "sleep")
	s.c.Must(err)
	for _, pid := range pids {
		if netns, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid)); netns == podNetns {
			s.c.Must(syscall.Kill(pid, syscall.SIGKILL))
		}
	}
}

// listen opens a backend's ports. The kernel completes the handshakes, so nothing needs to accept the connections.
func (s *Scenario) listen(backend string) {
	for value, network := range map[string]string{both: "tcp", ipv4: "tcp4", ipv6: "tcp6", backend: "tcp"} {
		for _, admitted := range policy.values() {
			s.c.Must(nsenter.Path(s.netns[backend], func() error {
				l, err := net.Listen(network, fmt.Sprint(":", Case{listener: value, policy: admitted}.targetPort()))
				if err == nil {
					s.c.T.Cleanup(func() { l.Close() })
				}
				return err
			}))
		}
	}
}

func (s *Scenario) createServices() {
	var services, statuses string
	for _, in := range s.instances {
		if in.hasService() {
			services += s.serviceManifest(in)
		}
		if in.is(target, loadBalancer, rangedLoadBalancer) {
			statuses += object("v1", "Service", in.name, "", "status: {loadBalancer: {ingress: "+yamlList("{ip: %q}", s.externalIPs(in.Case))+"}}")
		}
	}
	if services != "" {
		s.c.MustKubectl("create", "-f", fixture.WriteTempFile(s.c.T, services))
	}
	if statuses != "" {
		s.c.MustKubectl("apply", "--server-side", "--subresource=status", "-f", fixture.WriteTempFile(s.c.T, statuses))
	}
}

// checkEndpoints returns an error unless each Service has its backends in their intended states.
func (s *Scenario) checkEndpoints() error {
	states := s.list("endpointslices", `{.metadata.labels.kubernetes\.io/service-name} {..conditions}`)
	for _, in := range s.instances {
		var want []string
		for _, backend := range slices.Repeat(in.backends(), len(in.families())) {
			isServing, isTerminating := backend != unready, backend == terminating
			want = append(want, fmt.Sprintf(`{"ready":%t,"serving":%t,"terminating":%t}`, isServing && !isTerminating, isServing, isTerminating))
		}
		slices.Sort(want)
		if got := slices.Sorted(slices.Values(states[in.name])); in.hasService() && !slices.Equal(got, want) {
			return fmt.Errorf("%s: got the endpoints %s, want %s", in.name, got, want)
		}
	}
	return nil
}

// awaitProxies waits until both nodes resolve and reach the last Service in both families.
func (s *Scenario) awaitProxies(c *fixture.Cluster) {
	last := lastService()
	c.Await("kube-proxy and DNS have all Services", func() error {
		ctx, cancel := context.WithTimeout(c.T.Context(), 3*time.Second)
		defer cancel()
		for _, node := range c.Members {
			ips, err := s.resolve(ctx, fixture.NodeNetns(node.Name), last.name)
			if len(ips) != 2 {
				return fmt.Errorf("resolve %s: got %v (%v), want two IPs", last.name, ips, err)
			}
			for _, ip := range ips {
				if err := connect(ctx, fixture.NodeNetns(node.Name), ip, last.port); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// list prints a JSONPath template for each of the scenario's objects, and groups the words by the first one.
func (s *Scenario) list(resource, template string) map[string][]string {
	all := map[string][]string{}
	for line := range strings.Lines(s.c.MustKubectl("get", resource, "-l", label, "-o", `jsonpath={range .items[*]}`+template+`{"\n"}{end}`)) {
		if words := strings.Fields(line); len(words) > 0 {
			all[words[0]] = append(all[words[0]], words[1:]...)
		}
	}
	return all
}
