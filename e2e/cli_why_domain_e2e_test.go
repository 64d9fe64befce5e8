//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// whyDomainObjects gives the external host the name www.partner in cluster DNS. The pod "client" may reach DNS and
// that name, and other pods may reach nothing.
const whyDomainObjects = `
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: partner, namespace: why-domain}, spec: {clusterIP: None}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: partner, namespace: why-domain, labels: {kubernetes.io/service-name: partner}}
  addressType: %s
  ports: [{port: 443}]
  endpoints: [{addresses: ["%s"], hostname: www}]
- apiVersion: v1
  kind: Service
  metadata: {name: alias, namespace: why-domain}
  spec: {type: ExternalName, externalName: www.partner.why-domain.svc.cluster.local}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: why-domain}, spec: {policyTypes: [Egress]}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: partner, namespace: why-domain}
  spec:
    podSelector: {matchLabels: {app: client}}
    egress:
    - ports: [{port: 53, protocol: UDP}]
    - to: [{podSelector: {matchLabels: {kith.network/domain: www.partner.why-domain.svc.cluster.local}}}]
`

// TestWhyResolvesDomainAsThePodWould traces a name that resolves only with the pod's name server and search path. The
// lookups must neither allow the resolved IP for the pod nor appear in its flows.
func TestWhyResolvesDomainAsThePodWould(t *testing.T) {
	const namespace = "why-domain"
	runInParallel(t, mostlyIdle)
	ctx, c := t.Context(), sharedCluster.For(t)
	kubectl(ctx, t, "create", "namespace", namespace)
	t.Cleanup(func() { kubectl(context.Background(), t, "delete", "namespace", namespace, "--wait=false") })
	waitServiceAccounts(ctx, t, namespace)
	outside, family, node := sharedCluster.OutsideAddresses()[0], "IPv4", sharedCluster.Members[1].Name
	if outside.Is6() {
		family = "IPv6"
	}
	const shortTimeout = `  dnsConfig: {options: [{name: timeout, value: "1"}]}`
	applyYAML(ctx, t, fmt.Sprintf(whyDomainObjects, family, outside)+agnhostPod(namespace, "client", node)+agnhostPod(namespace, "caged", node)+shortTimeout)
	kubectl(ctx, t, "-n", namespace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")

	const why = "why -n " + namespace
	c.AwaitKith(why+" client www.partner:443", 0, "resolves www.partner to "+outside.String()) // CoreDNS may lag
	c.AwaitKith(why+" client svc/alias:443", 0, "egress rule 1 of why-domain/partner allows it")
	c.MustKith(why+" client none.cluster.local.:443", 1, "NXDOMAIN")
	c.MustKith(why+" caged www.partner:443", 1, "the query is blocked: why-domain/caged is isolated for egress by why-domain/closed")

	podConnects(ctx, t, namespace, "client", netip.AddrPortFrom(outside, 443).String(), time.Second)
	if out := c.AwaitKith("flows -n "+namespace, 0, ":443 TCP  denied at egress"); strings.Contains(out, "UDP") {
		t.Errorf("want no record of a DNS query, got\n%s", out)
	}
}
