//go:build e2e

package tenants

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const apiPeerNamespace = "api-peer"

// apiPeerPod is a pod that serves HTTP on port 8080. Its arguments are the name, labels, node and image.
const apiPeerPod = `
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: api-peer, labels: {%s}}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: %q, args: [netexec, --http-port=8080, --udp-port=-1]}]
`

// apiPeerPolicy allows only traffic between the pod operator and the API server. Its argument is the egress peer's
// value.
const apiPeerPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: operator, namespace: api-peer}
spec:
  podSelector: {matchLabels: {app: operator}}
  policyTypes: [Ingress, Egress]
  egress: [{to: [{podSelector: {matchLabels: {kith.network/peer: %s}}}]}]
  ingress: [{from: [{podSelector: {matchLabels: {kith.network/peer: api-server}}}], ports: [{port: 8080}]}]
`

// apiPeerScenario has two pods on a worker node: operator, which the policy selects, and impostor, which has the
// reserved key as a label. Its other fields are IP:PORT.
type apiPeerScenario struct {
	tenant             user
	endpoint           netip.AddrPort
	service, kubelet   string
	operator, impostor string
}

func TestNetworkPolicyAllowsAPIServer(t *testing.T) {
	s := newAPIPeerScenario(t)
	awaitConnects(t, "operator", s.service, s.kubelet, s.impostor)
	awaitConnects(t, "impostor", s.operator)
	shared.For(t).MustApply(fmt.Sprintf(apiPeerPolicy, "api-server"))
	s.awaitEnforced(t)
	t.Run("CLI", s.checkCLI)
	t.Run("ChangedEndpoint", s.checkChangedEndpoint)
	t.Run("MisuseIsReported", s.checkMisuse)
	t.Run("RestartWithoutPermission", s.checkRestartWithoutPermission)
}

func newAPIPeerScenario(t *testing.T) apiPeerScenario {
	createNamespace(t, apiPeerNamespace)
	worker := shared.Members[len(shared.Members)-1].Name
	shared.For(t).MustApply(fmt.Sprintf(apiPeerPod, "operator", "app: operator", worker, artifacts.AgnhostImage))
	shared.For(t).MustApply(fmt.Sprintf(apiPeerPod, "impostor", "kith.network/peer: api-server", worker, artifacts.AgnhostImage))
	awaitPods(t, apiPeerNamespace)
	field := func(namespace, object, path string) string {
		return kubectl(t, "-n", namespace, "get", object, "-o", "jsonpath={"+path+"}")
	}
	endpointIP := field("default", "endpointslice/kubernetes", ".endpoints[0].addresses[0]")
	return apiPeerScenario{
		tenant:   namespaceUser(t, apiPeerNamespace, "admin"),
		endpoint: netip.MustParseAddrPort(net.JoinHostPort(endpointIP, field("default", "endpointslice/kubernetes", ".ports[0].port"))),
		service:  net.JoinHostPort(field("default", "service/kubernetes", ".spec.clusterIP"), "443"),
		kubelet:  net.JoinHostPort(endpointIP, "10250"),
		operator: net.JoinHostPort(field(apiPeerNamespace, "pod/operator", ".status.podIP"), "8080"),
		impostor: net.JoinHostPort(field(apiPeerNamespace, "pod/impostor", ".status.podIP"), "8080"),
	}
}

func connectFromAPIPeerPod(t *testing.T, pod, address string) error {
	_, err := shared.Kubectl(t.Context(), "-n", apiPeerNamespace, "exec", pod, "--", "/agnhost", "connect", address, "--timeout=3s")
	return err
}

func awaitConnects(t *testing.T, pod string, addresses ...string) {
	t.Helper()
	for _, address := range addresses {
		fixture.Eventually(t, func() error { return connectFromAPIPeerPod(t, pod, address) })
	}
}

func awaitTimesOut(t *testing.T, pod string, addresses ...string) {
	t.Helper()
	for _, address := range addresses {
		fixture.Eventually(t, func() error {
			if err := connectFromAPIPeerPod(t, pod, address); err == nil || !strings.Contains(err.Error(), "TIMEOUT") {
				return fmt.Errorf("%s to %s: got %v, want a timeout", pod, address, err)
			}
			return nil
		})
	}
}

// awaitEnforced waits until the operator and the API server reach each other, and nothing else passes.
func (s apiPeerScenario) awaitEnforced(t *testing.T) {
	t.Helper()
	awaitTimesOut(t, "operator", s.kubelet, s.impostor)
	awaitTimesOut(t, "impostor", s.operator)
	awaitConnects(t, "operator", s.service, s.endpoint.String())
	// The proxy subresource makes the API server connect to the pod, as it does to a webhook.
	fixture.Eventually(t, func() error {
		_, err := shared.Kubectl(t.Context(), "get", "--request-timeout=10s", "--raw", "/api/v1/namespaces/api-peer/pods/operator:8080/proxy/hostname")
		return err
	})
}

func (s apiPeerScenario) checkCLI(t *testing.T) {
	const placeholderNote, rule = "placeholder endpoints", "egress rule 0 of api-peer/operator"
	check := []string{"policy", "check", "-n", apiPeerNamespace, "--from", "operator", "--to", "api-server", "--port", "443"}
	fixture.CheckContains(t, s.tenant.cli(t).RunKith(0, check...), "allow: ", rule, placeholderNote)
	out := clusterAdmin().cli(t).RunKith(0, check...)
	if fixture.CheckContains(t, out, "allow: ", rule, s.endpoint.Addr().String()); strings.Contains(out, placeholderNote) {
		t.Error("the cluster's administrator got placeholder endpoints")
	}
	out, _ = s.tenant.cli(t).TryKith("why", "operator", "api-server")
	fixture.CheckContains(t, out, rule+" allows it", "placeholder IP")
	t.Log(out)
	fixture.CheckContains(t, clusterAdmin().cli(t).RunKith(0, "why", "-n", apiPeerNamespace, "operator", "api-server"), rule+" allows it")
	fixture.CheckContains(t, clusterAdmin().cli(t).RunKith(0, "why", "-n", apiPeerNamespace, "api-server", "operator:8080"), "ingress rule 0 of api-peer/operator")
	out, _ = clusterAdmin().cli(t).TryKith("why", "-n", apiPeerNamespace, "operator", s.kubelet)
	fixture.CheckContains(t, out, "the API server's port")
	s.awaitMarkedRecords(t)
}

// awaitMarkedRecords waits for the records of connections to and from the API server, which the policy must explain.
func (s apiPeerScenario) awaitMarkedRecords(t *testing.T) {
	fixture.Eventually(t, func() error {
		out, _ := clusterAdmin().cli(t).TryKith("flows", "-n", apiPeerNamespace, "-o", "json")
		seen := map[string]bool{}
		for line := range strings.Lines(out) {
			marked := strings.Contains(line, `"apiServer":true`)
			if marked && strings.Contains(line, `"port":10250`) {
				t.Fatalf("the kubelet is marked as the API server: %s", line)
			}
			for _, end := range []string{"egress", "ingress"} {
				seen[end] = seen[end] || marked && strings.Contains(line, `"end":"`+end+`"`) && strings.Contains(line, `"policy":"api-peer/operator"`)
			}
		}
		if !seen["egress"] || !seen["ingress"] {
			return fmt.Errorf("got marked records %v, want both directions:\n%s", seen, out)
		}
		return nil
	})
}

// checkChangedEndpoint adds the external host to the EndpointSlice. The endpoint is not ready, so kube-proxy sends it
// no requests. The API server's reconciler removes the endpoint within ten seconds, and the agent stops allowing it
// after the drain time.
func (s apiPeerScenario) checkChangedEndpoint(t *testing.T) {
	added := netip.AddrPortFrom(shared.OutsideAddresses()[0], s.endpoint.Port())
	var listener net.Listener
	fixture.Must(t, nsenter.Path(fmt.Sprintf("/proc/%d/ns/net", shared.Host.PID), func() (err error) {
		listener, err = net.Listen("tcp", added.String())
		return err
	}))
	defer listener.Close()
	awaitConnects(t, "impostor", added.String())
	awaitTimesOut(t, "operator", added.String())
	kubectl(t, "-n", "default", "patch", "endpointslice/kubernetes", "--type=json", "--patch",
		fmt.Sprintf(`[{"op": "add", "path": "/endpoints/-", "value": {"addresses": [%q], "conditions": {"ready": false}}}]`, added.Addr()))
	awaitConnects(t, "operator", added.String())
	awaitTimesOut(t, "operator", netip.AddrPortFrom(added.Addr(), externalHTTPPort).String(), added.String())
	awaitConnects(t, "impostor", added.String())
	awaitConnects(t, "operator", s.service)
}

func (s apiPeerScenario) checkMisuse(t *testing.T) {
	const field, fix = "spec.egress[0].to[0].podSelector.matchLabels.kith.network/peer", "use api-server"
	file := filepath.Join(t.TempDir(), "policy.yaml")
	fixture.Must(t, os.WriteFile(file, fmt.Appendf(nil, apiPeerPolicy, "apiserver"), 0o600))
	out, code := s.tenant.cli(t).TryKith("policy", "matrix", "-f", file)
	if fixture.CheckContains(t, out, field, fix); code == 0 {
		t.Error("the CLI accepts the invalid policy")
	}
	t.Cleanup(func() { fixture.Must(t, shared.Apply(context.Background(), fmt.Sprintf(apiPeerPolicy, "api-server"))) })
	_, err := s.tenant.kubectl(t, "apply", "-f", file)
	fixture.Must(t, err)
	awaitTimesOut(t, "operator", s.service)
	fixture.Eventually(t, func() error {
		out, err := s.tenant.kubectl(t, "events", "--for", "networkpolicy/operator")
		if !strings.Contains(out, "PolicyRefused") || !strings.Contains(out, field) || !strings.Contains(out, fix) {
			return fmt.Errorf("the tenant sees no Event with the field and the fix (%v):\n%s", err, out)
		}
		return nil
	})
}

// checkRestartWithoutPermission restarts the agents while they may not read the EndpointSlice.
func (s apiPeerScenario) checkRestartWithoutPermission(t *testing.T) {
	const code = "APIServerEndpointsUnknown"
	awaitStatus := func(wantProblem bool) {
		fixture.Eventually(t, func() error {
			if out, _ := clusterAdmin().cli(t).TryKith("status"); strings.Contains(out, code) != wantProblem || !strings.Contains(out, shared.Members[0].Name) {
				return fmt.Errorf("want %s: %t, got:\n%s", code, wantProblem, out)
			}
			return nil
		})
	}
	setRules := func(rules string) error {
		_, err := shared.Kubectl(context.Background(), "-n", "default", "patch", "role/kith", "--type=merge", "--patch", `{"rules": `+rules+`}`)
		return err
	}
	original := kubectl(t, "-n", "default", "get", "role/kith", "-o", "jsonpath={.rules}")
	t.Cleanup(func() { fixture.Must(t, setRules(original)) })
	fixture.Must(t, setRules("[]"))
	restartAgents(t)
	awaitStatus(true)
	s.awaitEnforced(t)
	fixture.Must(t, setRules(original))
	awaitStatus(false)
}
