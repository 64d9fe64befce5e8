//go:build e2e

package tenants

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The namespaces and external names of TestNetworkPolicyAllowsDomains.
const (
	domainsNamespace, greedyNamespace = "domains", "domains-greedy"

	exactName, subdomainName = "api.example.test", "a.b.cdn.example.test"
	parentName, otherName    = "cdn.example.test", "other.example.test"
)

// domainClient is a pod that connects to the external host. All such pods run on the same node.
type domainClient struct{ namespace, name string }

func startDomainClient(t *testing.T, namespace, name string) domainClient {
	t.Helper()
	shared.For(t).MustApply(fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  containers:
  - {name: client, image: %q, args: [pause]}
  - {name: shell, image: %q, command: [sleep, "3600"]}
`, name, namespace, shared.Members[len(shared.Members)-1].Name, artifacts.AgnhostImage, artifacts.BusyboxImage))
	awaitPods(t, namespace)
	return domainClient{namespace, name}
}

// connect opens one connection to a name or an IP of the external host.
func (c domainClient) connect(t *testing.T, host string) error {
	address := fmt.Sprintf("%s.:%d", host, externalEchoPort)
	if ip, err := netip.ParseAddr(host); err == nil {
		address = netip.AddrPortFrom(ip, externalEchoPort).String()
	}
	_, err := shared.Kubectl(t.Context(), "-n", c.namespace, "exec", c.name, "-c", "client", "--", "/agnhost", "connect", address, "--timeout=2s")
	return err
}

func (c domainClient) awaitAllowed(t *testing.T, hosts ...string) {
	t.Helper()
	for _, host := range hosts {
		fixture.Eventually(t, func() error { return c.connect(t, host) })
	}
}

// awaitDenied waits until connections to each host time out. A DNS failure does not count as a denial.
func (c domainClient) awaitDenied(t *testing.T, hosts ...string) {
	t.Helper()
	for _, host := range hosts {
		fixture.Eventually(t, func() error {
			if err := c.connect(t, host); err == nil || !strings.Contains(err.Error(), "TIMEOUT") {
				return fmt.Errorf("%s to %s: got %v, want a timeout", c, host, err)
			}
			return nil
		})
	}
}

// holdConnection opens one connection that never reconnects. The returned function waits for two more echoes on it.
func (c domainClient) holdConnection(t *testing.T, ip netip.Addr) (awaitEchoes func()) {
	shell := func(script string) string {
		return kubectl(t, "-n", c.namespace, "exec", c.name, "-c", "shell", "--", "sh", "-c", script)
	}
	shell(fmt.Sprintf(": >/dev/shm/echoes; (while echo x; do sleep 1; done | busybox nc %s %d >>/dev/shm/echoes) </dev/null >/dev/null 2>&1 &", ip, externalEchoPort))
	echoes := func() int {
		n, err := strconv.Atoi(strings.TrimSpace(shell("wc -l </dev/shm/echoes")))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	return func() {
		t.Helper()
		want := echoes() + 2
		fixture.Eventually(t, func() error {
			if got := echoes(); got < want {
				return fmt.Errorf("the long-lived connection has %d echoes, want %d", got, want)
			}
			return nil
		})
	}
}

// domainPolicy returns a NetworkPolicy that allows DNS, the given names, and the subdomains of parentName.
func domainPolicy(namespace, name, mode string, domains ...string) string {
	return fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %s, namespace: %s, annotations: {kith.network/mode: %s}}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
  - to: [{podSelector: {matchExpressions: [{key: kith.network/domain, operator: In, values: [%s]}]}}]
    ports: [{port: %[6]d}]
  - to: [{podSelector: {matchLabels: {kith.network/subdomains-of: %[5]s}}}]
`, name, namespace, mode, strings.Join(domains, ", "), parentName, externalEchoPort)
}

// TestNetworkPolicyAllowsDomains takes a policy with domains from audit mode to enforcement, next to a namespace with
// too many names, and through a restart of the agents. One connection stays open throughout.
func TestNetworkPolicyAllowsDomains(t *testing.T) {
	addresses := serveExternalDomains(t, exactName, subdomainName, parentName, otherName)
	createNamespace(t, domainsNamespace)
	client := startDomainClient(t, domainsNamespace, "client")

	shared.For(t).MustApply(domainPolicy(domainsNamespace, "names", "audit", exactName))
	for name, want := range map[string]string{exactName: "", subdomainName: "", parentName: "denied", otherName: "denied"} {
		awaitAuditVerdict(t, client, name, want)
	}
	awaitEchoes := client.holdConnection(t, addresses[exactName]) // the pod has just resolved it
	awaitEchoes()

	shared.For(t).MustApply(domainPolicy(domainsNamespace, "names", "enforce", exactName))
	client.awaitDenied(t, parentName, otherName)
	awaitEchoes() // before the pod resolves the name again
	client.awaitAllowed(t, exactName, subdomainName)

	greedy := exceedDomainLimit(t)
	shared.For(t).MustApply(domainPolicy(domainsNamespace, "names", "enforce", exactName, otherName))
	client.awaitAllowed(t, otherName)
	second := startDomainClient(t, domainsNamespace, "second")
	second.awaitDenied(t, addresses[otherName].String(), parentName)
	second.awaitAllowed(t, otherName)

	restartAgents(t)
	client.awaitDenied(t, addresses[exactName].String()) // once the DNS record has expired
	awaitEchoes()
	client.awaitAllowed(t, exactName, subdomainName)
	client.awaitDenied(t, parentName)
	greedy.awaitDenied(t, otherName)

	kubectl(t, "-n", greedyNamespace, "delete", "networkpolicy", "a-older")
	greedy.awaitAllowed(t, otherName)
}

// awaitAuditVerdict connects to a name until a flow record has that name, and checks the record's audit verdict, which
// is empty if the audited policy would allow the connection too.
func awaitAuditVerdict(t *testing.T, client domainClient, name, want string) {
	t.Helper()
	fixture.Eventually(t, func() error {
		if err := client.connect(t, name); err != nil {
			return err
		}
		out, _ := clusterAdmin().cli(t).TryKith("flows", "-n", client.namespace, "--last", "0", "-o", "json")
		for line := range strings.Lines(out) {
			var r struct {
				Destination struct{ Domain string }
				Audit       struct{ Verdict string }
			}
			if json.Unmarshal([]byte(line), &r) == nil && r.Destination.Domain == name {
				if !strings.EqualFold(r.Audit.Verdict, want) {
					t.Fatalf("got audit verdict %q, want %q: %s", r.Audit.Verdict, want, line)
				}
				return nil
			}
		}
		return fmt.Errorf("no record has the name %s:\n%s", name, out)
	})
}

// exceedDomainLimit creates a namespace with one rule far above the limit of names, and with two policies that exceed
// it together. It checks that the namespace's admin can see which rules are closed, and returns the namespace's pod.
func exceedDomainLimit(t *testing.T) domainClient {
	t.Helper()
	names := func(n int, first string) []string {
		all := []string{first}
		for len(all) < n {
			all = append(all, fmt.Sprintf("n%d.%s", len(all), first))
		}
		return all
	}
	createNamespace(t, greedyNamespace)
	client, admin := startDomainClient(t, greedyNamespace, "client"), namespaceUser(t, greedyNamespace, "admin")
	shared.For(t).MustApply(domainPolicy(greedyNamespace, "a-older", "enforce", names(200, exactName)...))
	shared.For(t).MustApply(domainPolicy(greedyNamespace, "b-newer", "enforce", names(200, otherName)...))
	shared.For(t).MustApply(domainPolicy(greedyNamespace, "c-oversized", "enforce", names(3000, parentName)...))
	client.awaitDenied(t, otherName, parentName)
	client.awaitAllowed(t, exactName, subdomainName)
	const problem = "spec.egress[1]: with the domain names of this rule (%d), the namespace's NetworkPolicies exceed their limit of 256"
	for policy, count := range map[string]int{"b-newer": 200, "c-oversized": 3000} {
		fixture.Eventually(t, func() error {
			out, err := admin.kubectl(t, "events", "--for", "networkpolicy/"+policy)
			if err == nil && !strings.Contains(out, fmt.Sprintf(problem, count)) {
				err = fmt.Errorf("the Events of %s lack the problem:\n%s", policy, out)
			}
			return err
		})
	}
	out, _ := admin.cli(t).TryKith("why", greedyNamespace+"/client", netip.AddrPortFrom(shared.OutsideAddresses()[0], externalEchoPort).String())
	fixture.CheckContains(t, out, "b-newer is not enforced as written", "(200)")
	return client
}
