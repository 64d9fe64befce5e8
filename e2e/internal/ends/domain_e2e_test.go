//go:build e2e

package ends

import (
	"fmt"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// externalName gives an IP of the external host a name in the cluster's DNS.
	externalName = `---
apiVersion: v1
kind: Service
metadata: {name: ipv%[2]d, namespace: %[1]s}
spec: {clusterIP: None, ipFamilies: [IPv%[2]d]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: ipv%[2]d, namespace: %[1]s, labels: {kubernetes.io/service-name: ipv%[2]d}}
addressType: IPv%[2]d
ports: [{port: 80}]
endpoints: [{addresses: [%[3]q]}]
`
	domainPolicy = `podSelector: {}, policyTypes: [Egress], egress: [
  {to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]},
  {to: [{podSelector: {matchLabels: {kith.network/domain: %s}}}]}]`
)

// checkIdleDomainConnectionSurvives checks that a connection outlives both its DNS answer and the hour for which the
// kernel remembers it, and that it allows no new connection.
//
// To save the hour, the test shortens the timeout of the connection's set element during a restart of the agents. An
// agent renews such elements at its start and otherwise only every few minutes.
func checkIdleDomainConnectionSurvives(c *fixture.Cluster) {
	// restOfHour leaves time for the restart, and for a wrong reset.
	const restOfHour = fixture.DefaultResetAfter + 15*time.Second
	r := Scenario{}.newRun(c)
	r.createNamespace()
	ipVersions, servers := []int{4, 6}, c.OutsideAddresses()
	var domains []string
	for family, version := range ipVersions {
		domains = append(domains, fmt.Sprintf("ipv%d.%s.svc.cluster.local", version, r.namespace))
		c.MustApply(fmt.Sprintf(externalName, r.namespace, version, servers[family]) +
			r.networkPolicy(fmt.Sprint("ipv", version), fmt.Sprintf(domainPolicy, domains[family])))
	}
	r.startOutside()
	r.startPods(workload{app: "client", node: 1})
	client, server := r.processes["client"], r.processes[outside]
	for _, domain := range domains {
		client.send(c, tcpend.Command{Verb: tcpend.Open, Name: domain, Address: fmt.Sprint(domain, ".:", tcpend.Port), Client: tcpend.Reads, Server: tcpend.Reads})
		c.Await("the connection is open", func() error { return server.require(tcpend.Opened, domain) })
	}
	for _, ip := range servers {
		client.awaitBlocked(c, ip) // the answer has expired
	}

	// A running agent owns its table.
	c.MustKubectl("-n", "kith-system", "patch", "daemonset/kith", "-p", "spec: {template: {spec: {nodeSelector: {none: none}}}}")
	c.KubectlWithTimeout("-n", "kith-system", "wait", "--for=delete", "pods", "-l", "app.kubernetes.io/name=kith")
	for family, version := range ipVersions {
		c.RunOnNode(1, fmt.Sprintf("nft 'delete element inet kith %s { %s . %s }; add element inet kith %[1]s { %s . %s timeout %s }'",
			fmt.Sprintf("active%d_%s/%s", version, r.namespace, domains[family]), client.ips[family], servers[family], restOfHour))
	}
	c.MustKubectl("-n", "kith-system", "rollout", "undo", "daemonset/kith")
	time.Sleep(restOfHour + time.Second)

	for family, domain := range domains {
		server.send(c, tcpend.Command{Verb: tcpend.Ping, Name: domain})
		fixture.Poller{Timeout: extraWait, Interval: r.Poller.Interval}.Await(c.T, "the idle connection works", func() error {
			if ended, ok := client.find(tcpend.Ended, domain); ok {
				return fmt.Errorf("%s: got %q, want %s", domain, ended.Detail, survives)
			}
			return server.require(tcpend.Replied, domain)
		})
		if client.connects(c, servers[family]) {
			c.T.Errorf("%s: got a new connection to the expired IP, want none", domain)
		}
	}
}
