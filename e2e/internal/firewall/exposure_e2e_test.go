//go:build e2e

package firewall

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// exposedObjects publishes a pod and a hostNetwork pod of one node through hostPorts and Services. Its arguments are
// the node and the image.
const exposedObjects = `
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {nodeName: %[1]s, containers: [{name: idle, image: %[2]q, ports: [
    {containerPort: 8080, hostPort: 80}, {containerPort: 80, hostPort: 8081}, {containerPort: 80, hostPort: 8081, protocol: UDP}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: host, labels: {app: host}}, spec: {nodeName: %[1]s, hostNetwork: true, containers: [{name: idle, image: %[2]q}]}}
- {apiVersion: v1, kind: Service, metadata: {name: cluster}, spec: {type: NodePort, ipFamilyPolicy: RequireDualStack, selector: {app: web},
    ports: [{name: tcp, port: 81, targetPort: 80, nodePort: 30080}, {name: udp, port: 81, targetPort: 80, nodePort: 30080, protocol: UDP}]}}
- {apiVersion: v1, kind: Service, metadata: {name: local}, spec: {type: NodePort, ipFamilyPolicy: RequireDualStack, selector: {app: web},
    externalTrafficPolicy: Local, ports: [{port: 80, nodePort: 30081}]}}
- {apiVersion: v1, kind: Service, metadata: {name: host}, spec: {type: NodePort, ipFamilyPolicy: RequireDualStack, selector: {app: host},
    ports: [{port: 80, targetPort: 9000, nodePort: 30082}]}}
- {apiVersion: v1, kind: Service, metadata: {name: balanced}, spec: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack, selector: {app: web},
    allocateLoadBalancerNodePorts: false, ports: [{name: https, port: 443, targetPort: 8080}, {name: ssh, port: 22, targetPort: 80}, {name: other, port: 8443, targetPort: 80}]}}
`

// entryPoint is an address that works without a firewall.
type entryPoint struct {
	protocol string
	netip.AddrPort
	staysOpen bool
}

func (c *testCluster) exposeEverything() (all []entryPoint) {
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(exposedObjects, c.NodeName(1), artifacts.PauseImage)))
	c.serve(c.PodNetns(c.NodeName(1), "web"), 80, 8080)
	c.serve(c.PodNetns(c.NodeName(1), "host"), 22, 443, 9000)
	balancer := c.SpareAddresses(1)
	c.MustKubectl("patch", "service", "balanced", "--subresource=status", "-p", fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":"%s"},{"ip":"%s"}]}}}`, balancer[0], balancer[1]))
	add := func(protocol string, ip netip.Addr, staysOpen bool, ports ...uint16) {
		for _, port := range ports {
			all = append(all, entryPoint{protocol, netip.AddrPortFrom(ip, port), staysOpen})
		}
	}
	for family, clusterIP := range strings.Fields(c.MustKubectl("get", "service", "cluster", "-o", "jsonpath={.spec.clusterIPs[*]}")) {
		other, own := c.Members[0].Addresses[family], c.Members[1].Addresses[family]
		c.onOutside(fmt.Sprintf("ip route add %s via %s; ip route add %s via %s", balancer[family], other, clusterIP, own))
		add("tcp", own, true, 22, 80, 443)
		add("tcp", own, false, 10250, 9000, 8081, 30080, 30081, 30082)
		add("udp", own, false, 443, 8081, 30080)
		add("tcp", other, false, 30080, 30082)
		add("tcp", balancer[family], true, 443)
		add("tcp", balancer[family], false, 22, 8443)
		add("tcp", netip.MustParseAddr(clusterIP), false, 81)
	}
	return all
}

func (c *testCluster) checkEntryPoints(all []entryPoint, wantOpen func(entryPoint) bool) error {
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, e := range all {
		group.Go(func() { errs[i] = c.checkPort(e.protocol, e.AddrPort, wantOpen(e)) })
	}
	group.Wait()
	return errors.Join(errs...)
}

func TestScanFindsOnlyAllowedPorts(t *testing.T) {
	for _, proxy := range []cluster.Proxy{cluster.NFTables, cluster.IPTables} {
		t.Run(string(proxy), func(t *testing.T) {
			c := withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwscan", Nodes: 2, Stack: cluster.Dual, Proxy: proxy}))
			all := c.exposeEverything()
			allOpen := func() error { return c.checkEntryPoints(all, func(entryPoint) bool { return true }) }
			c.Await("everything is open", allOpen)
			c.draftAndAudit(allOpen)

			kept, keptErr := c.dial("tcp", c.nodePort(1, 80))
			cut, cutErr := c.dial("tcp", c.nodePort(0, 30080))
			c.Must(errors.Join(keptErr, cutErr))
			defer kept.Close()
			defer cut.Close()
			c.MustKubectl("apply", "-f", c.firewallFile("web", webRule))
			c.awaitReasons("web", "Accepted Enforced NotRequested")
			if keeps, leaks := echoes(kept, time.Minute), echoes(cut, 2*time.Second); !keeps || leaks {
				t.Errorf("got the allowed connection working: %t, and the denied one: %t; want only the first", keeps, leaks)
			}
			c.Await("only the allowed ports are open", func() error { return c.checkEntryPoints(all, func(e entryPoint) bool { return e.staysOpen }) })
			for _, ip := range slices.Concat(c.Members[0].Addresses, c.Members[1].Addresses) {
				c.requireScan(ip, 22, 80, 443, 6443, 9345)
			}
			c.checkDiagnostics()
			c.MustKith("test", 0)

			c.MustKubectl("apply", "-f", c.firewallFile("typo", "ingress: [{from: [10.0.0.5/8]}, {ports: [{port: 9000}]}]"))
			c.awaitReasons("typo", "Invalid Enforced NotRequested")
			c.AwaitKith("status", 0, "NodeFirewallInvalid", "has host bits set")
			c.awaitPort(c.nodePort(1, 9000), true)
			c.Must(c.checkPort("tcp", c.nodePort(1, 10250), false))

			c.MustKubectl("delete", "nodefirewalls", "--all")
			c.Await("everything is open again", allOpen)
			if tables := c.MustExec(c.NodeName(1), "nft", "list", "tables"); strings.Contains(tables, "kith_firewall") {
				t.Errorf("got %s, want no table without an object", tables)
			}
		})
	}
}

func (c *testCluster) draftAndAudit(allOpen func() error) {
	draft := c.MustKith("policy suggest --node-firewall", 0, "    - {port: 8443, protocol: TCP} # default/balanced", "    - {port: 30080, protocol: UDP} # default/cluster",
		"    - {port: 8081, protocol: TCP} # default/web", "    - {port: 9000, protocol: TCP} # "+c.NodeName(1), "# - {port: 10250, protocol: TCP}")
	c.Must(c.Apply(c.T.Context(), draft))
	c.AwaitKith("status", 0, "nodes (audit)")
	c.Await("audit mode drops nothing", allOpen)
	c.AwaitKith("flows --firewall --audit", 0, c.NodeName(1)+":10250 TCP", "would be denied")
	c.MustKith("flows --firewall --audit --port 30080", 0, "No matching flows")
	c.MustKubectl("delete", "nodefirewall", "nodes")
}

// checkDiagnostics checks kith why, kith flows and the metrics. It runs after the port scans, whose flow records must
// not have displaced the earlier records.
func (c *testCluster) checkDiagnostics() {
	for family, client := range c.unlistedIPs {
		c.MustKith(fmt.Sprintf("why %s node/%s:80", client, c.NodeName(1)), 0, "rule 0 of NodeFirewall web allows it")
		for _, to := range []string{"node/" + c.NodeName(0) + ":30080", "node/" + c.NodeName(1) + ":8081", "node/" + c.NodeName(1) + ":10250"} {
			c.MustKith(fmt.Sprintf("why %s %s", client, to), 1, "no rule of NodeFirewall web allows it")
		}
		// No node has the load balancer's IP, but every node's firewall denies the port.
		c.MustKith(fmt.Sprintf("why %s %s", client, netip.AddrPortFrom(c.SpareAddresses(1)[family], 8443)), 1, "no rule of NodeFirewall web allows it", "all eligible nodes agree")
	}
	c.MustKith("flows --firewall --denied --port 30080", 0, "open connection", ":30080 UDP  denied at the node firewall", "via Service default/cluster")
	c.MustKith("flows top --firewall --port 8443", 0, ":8443")
	c.MustKith("flows --denied", 0, "No matching flows", "--firewall shows them")
	if metrics := c.MustExec(c.NodeName(1), "curl", "-s", "--noproxy", "*", "http://127.0.0.1:7949/metrics"); !regexp.MustCompile(`firewall_dropped_packets_total\{target="unserved"\} \d{6}`).MatchString(metrics) {
		c.T.Errorf("got no count of the two scans in the metrics:\n%s", metrics)
	}
}
