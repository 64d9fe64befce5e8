//go:build e2e

package features

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// checkFailover records a client through the first node, and then moves the load balancer IPs to the pod's node. A
// route on the external host takes the place of the load balancer's announcement.
func checkFailover(c *echo.Cluster) {
	fixture.SkipUnlessFull(c.T, "repeats a failover of the stage addons")
	const podPort = 8080
	ips, podNode := c.SpareAddresses(5), c.NodeName(1)
	c.MustApply(fixture.IdlePod("site", podNode) + fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: site}, spec: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack,
  selector: {app: site}, ports: [{port: 80, targetPort: %d}]}}`, podPort))
	defer c.MustKubectl("delete", "--ignore-not-found", "pod/site", "service/site", "networkpolicy/site")
	c.MustKubectl("patch", "service", "site", "--subresource=status", "-p", fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q}, {"ip": %q}]}}}`, ips[0], ips[1]))
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/site")
	c.StartEchoServer(c.PodNetns(podNode, "site"), podPort)
	through := func(node int) (paths []echo.Path) {
		for family, ip := range ips {
			_, err := c.OutsideRun(c.T.Context(), "ip", "route", "replace", ip.String(), "via", c.Servers[node].Addresses[family].String())
			c.Must(err)
			paths = append(paths, tcpPath(c.OutsideNetns(), ip, 80))
		}
		return paths
	}
	enforce := func(policy string) {
		c.MustApply(policy)
		c.AwaitKith("status --wait", 0)
	}

	// Only IPv4 is recorded, and the agents' records lack the client's IP. A busy node may lose some of them.
	var suggested string
	suggest := "policy suggest default/site --ingress --source agents --allow-gaps --since-time " + time.Now().UTC().Format(time.RFC3339)
	c.Await("suggest has enough records", func() (err error) {
		c.AwaitPaths(through(0)[:1])
		suggested, err = c.CheckKith(suggest, 0, "kind: NetworkPolicy")
		return err
	})
	enforce(suggested)
	c.AwaitPaths(through(0))
	c.AwaitPaths(through(1))
	var direct []echo.Path
	for ip := range strings.FieldsSeq(c.MustKubectl("get", "pod", "site", "-o", "jsonpath={.status.podIPs[*].ip}")) {
		direct = append(direct, tcpPath(c.Servers[0].PodNetns, netip.MustParseAddr(ip), podPort))
	}
	checkBlocked(c, direct...)
	why := fmt.Sprintf("why %s %s:80", c.OutsideAddresses()[0], ips[0])
	c.AwaitKith(why, 0, "all eligible nodes agree")

	onlyNodes := fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: site}, spec: {podSelector: {matchLabels: {app: site}},
  policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: %s/32}}, {ipBlock: {cidr: %s/32}}]}]}}`, c.Servers[0].Addresses[0], c.Servers[1].Addresses[0])
	enforce(onlyNodes)
	c.AwaitPaths(through(0)[:1])
	checkBlocked(c, through(1)[0])
	c.AwaitKith(why, 2, fmt.Sprintf("passes through %s, and stops through %s", c.NodeName(0), podNode))
	const warning = "warning: DependsOnReceivingNode: NetworkPolicy default/site"
	c.MustKith("policy lint -n default", 0, warning)
	c.MustKith("policy apply -f "+fixture.WriteTempFile(c.T, onlyNodes), 0, "unchanged", warning)
}
