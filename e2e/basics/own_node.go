package basics

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
)

// ownNodeManifests has a pod under a default deny, a server on the network of the pod's node, and a Service for each.
const ownNodeManifests = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny, namespace: basics}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: basics, labels: {app: client}}
spec:
  nodeName: %[1]s
  terminationGracePeriodSeconds: 1
  containers: [{name: web, image: %[2]q, command: [httpd, -f, -h, /etc], readinessProbe: {httpGet: {port: 80, path: /hostname}, periodSeconds: 1, timeoutSeconds: 30}}]
---
apiVersion: v1
kind: Pod
metadata: {name: host, namespace: basics, labels: {app: host}}
spec:
  nodeName: %[1]s
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers: [{name: web, image: %[2]q, command: [httpd, -f, -h, /etc, -p, "18081"]}]
---
apiVersion: v1
kind: Service
metadata: {name: host, namespace: basics}
spec: {ipFamilyPolicy: PreferDualStack, selector: {app: host}, ports: [{port: 80, targetPort: 18081}]}
---
apiVersion: v1
kind: Service
metadata: {name: client, namespace: basics}
spec: {ipFamilyPolicy: PreferDualStack, selector: {app: client}, ports: [{port: 80}]}
`

const ownNodeRule = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: allow, namespace: basics},
  spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [%s], ports: [{port: 18081}]}]}}`

// CheckOwnNodeDenied checks that a default deny for egress closes a pod's own node, directly and through a Service, in
// each IP family. The kubelet's probes and hairpins must keep working, and a rule must open only its port.
func CheckOwnNodeDenied(t *testing.T, c Cluster, node string) {
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	must := func(_ string, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := &suite{Cluster: c}
	t.Cleanup(func() {
		must(s.Kubectl(context.Background(), "delete", "namespace", namespace, "--ignore-not-found", "--timeout=600s"))
	})
	must("", s.makeNamespace(ctx))
	must("", s.Apply(ctx, fmt.Sprintf(ownNodeManifests, node, artifacts.BusyboxImage)))
	must(s.Kubectl(ctx, "-n", namespace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s"))
	must("", s.readNodesAndServices(ctx))
	if len(s.nodeIPs[node]) != len(s.clusterIPs["host"]) {
		t.Fatalf("the node has %v and the Service %v, want the same IP families", s.nodeIPs[node], s.clusterIPs["host"])
	}
	server := slices.Concat(withPort(s.nodeIPs[node], 18081), withPort(s.clusterIPs["host"], 80))
	kubelet := withPort(s.nodeIPs[node], 10250)
	s.awaitOpen(ctx, t, withPort(s.clusterIPs["client"], 80))
	s.checkClosed(ctx, t, slices.Concat(server, kubelet))

	var peers []string
	for _, ip := range s.nodeIPs[node] {
		peers = append(peers, fmt.Sprintf(`{ipBlock: {cidr: "%s"}}`, netip.PrefixFrom(ip, ip.BitLen())))
	}
	must("", s.Apply(ctx, fmt.Sprintf(ownNodeRule, strings.Join(peers, ", "))))
	s.awaitOpen(ctx, t, server)
	s.checkClosed(ctx, t, kubelet)
}

func withPort(ips []netip.Addr, port uint16) (all []netip.AddrPort) {
	for _, ip := range ips {
		all = append(all, netip.AddrPortFrom(ip, port))
	}
	return all
}

// openServers returns the servers that accept a connection from the pod named client.
func (s *suite) openServers(ctx context.Context, t *testing.T, servers []netip.AddrPort) []string {
	t.Helper()
	var script strings.Builder
	for _, server := range servers {
		fmt.Fprintf(&script, "(busybox nc -w 3 %s %d -e true && echo '%s') 2>/dev/null &\n", server.Addr(), server.Port(), server)
	}
	out, err := s.runInPod(ctx, podInfo{name: "client"}, script.String()+"wait")
	if err != nil {
		t.Fatalf("connect to %v: %v", servers, err)
	}
	return strings.Fields(out)
}

func (s *suite) awaitOpen(ctx context.Context, t *testing.T, servers []netip.AddrPort) {
	t.Helper()
	for len(s.openServers(ctx, t, servers)) < len(servers) {
		time.Sleep(200 * time.Millisecond)
	}
}

func (s *suite) checkClosed(ctx context.Context, t *testing.T, servers []netip.AddrPort) {
	t.Helper()
	if open := s.openServers(ctx, t, servers); len(open) > 0 {
		t.Errorf("got connections to %v, which no rule allows", open)
	}
}
