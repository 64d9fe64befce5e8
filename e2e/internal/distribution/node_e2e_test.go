//go:build e2e

package distribution

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	hostNode, guestNode = "dist-n1", "dist-n2"

	serverPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: default}
spec:
  podSelector: {matchLabels: {role: server}}
  ingress: [{from: [{podSelector: {matchLabels: {role: %s}}}]}]
`

	egressGateway = `
apiVersion: kith.network/v1alpha1
kind: EgressGateway
metadata: {name: guest}
spec:
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: egress}}}}
  destinations: [0.0.0.0/0, "::/0"]
  nodes: [%s]
  addresses: %s
`
)

// TestEncryptionAndPolicyWorkOnDebianKernel runs the server pod in the QEMU guest, so that Debian's kernel decrypts the
// traffic and enforces the policy.
func TestEncryptionAndPolicyWorkOnDebianKernel(t *testing.T) {
	l := startWithGuestWorker(t)
	l.Must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	var targets []string
	for _, ip := range l.runFlowsPod("server", guestNode, "serve", ":9000") {
		targets = append(targets, net.JoinHostPort(ip, "9000"))
	}
	if len(targets) != len(l.PodCIDRs()) {
		t.Fatalf("the server is at %q, want an address in each of %s", targets, l.PodCIDRs())
	}
	capture, err := l.Capture()
	l.Must(err)
	clientIPs := l.runFlowsPod("client", hostNode, append([]string{"hold", "1"}, targets...)...)
	l.runFlowsPod("denied", hostNode, append([]string{"probe"}, targets...)...)
	l.awaitEchoes(len(targets))
	l.awaitFlowState("denied", "the denied pod has tried", func(s fixture.FlowState) bool { return s.Attempts >= 20 })
	if s, err := l.readFlowState("denied"); err != nil || s.Reached > 0 {
		t.Errorf("the denied pod connected: %+v (%v)", s, err)
	}
	l.MustKubectl("delete", "pod", "denied", "--wait=false")

	l.Must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "none")))
	l.Await("the policy cuts the open connections", l.checkClientStalled)
	// Read the echo count before and after a status request to the guest. A response shows that the guest is running,
	// so that an unchanged count is due to the policy and not to a slow guest.
	cut, err := l.readFlowState("client")
	l.Must(err)
	before := l.awaitGuestStatus("the agent reports", func(r fixture.AgentStatus) bool { return r.Ready })
	if s, err := l.readFlowState("client"); err != nil || s.Echoes != cut.Echoes {
		t.Errorf("echoes continued after the policy denied them: %+v, then %+v (%v)", cut, s, err)
	}
	if before.Device.Kind != "kernel" {
		t.Errorf("the guest's WireGuard is %q, want kernel", before.Device.Kind)
	}
	l.Must(l.Apply(t.Context(), fmt.Sprintf(serverPolicy, "client")))
	l.awaitEchoes(len(targets))

	l.rotateKeys(before)
	l.awaitEchoes(len(targets))

	sources := strings.Fields(strings.ReplaceAll(l.MustKubectl("logs", "server"), "from ", ""))
	slices.Sort(sources)
	if slices.Sort(clientIPs); !slices.Equal(sources, clientIPs) {
		t.Errorf("the server received packets from %q, want only %q", sources, clientIPs)
	}
	l.checkEgressGateway()
	seen, err := capture.Stop()
	if err != nil || seen.Leaks != 0 || seen.MissedLeaks != 0 || seen.Classes[cluster.WireGuardClass] == 0 {
		t.Errorf("want WireGuard and no pod IP on the underlay (%v):\n%s", err, seen)
	}
	if events := l.MustKubectl("get", "events", "-A", "--field-selector=reason=KernelDisagrees"); events != "" {
		t.Errorf("the kernel disagrees with the policies:\n%s", events)
	}
}

// checkEgressGateway makes the guest the gateway of a pod on the other node.
func (c testCluster) checkEgressGateway() {
	const port = 8080 // of the external host's HTTP server
	sources, gateway := c.LogSources(port), c.Members[1].Addresses
	args := []string{"once"}
	for _, ip := range c.OutsideAddresses() {
		args = append(args, netip.AddrPortFrom(ip, port).String())
	}
	addresses, err := json.Marshal(gateway)
	c.Must(errors.Join(err, c.Apply(c.T.Context(), fmt.Sprintf(egressGateway, guestNode, addresses))))
	c.MustKubectl(append([]string{"run", "egress", "--image", artifacts.FlowsImage, "--restart=Never", "--labels", "role=egress", "--overrides",
		fmt.Sprintf(`{"spec": {"nodeName": %q}}`, hostNode), "--"}, args...)...)
	c.MustKubectl("wait", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=5m", "pod/egress")
	if all, others := sources.UnexpectedSources(), sources.UnexpectedSources(gateway...); len(all) != len(gateway) || len(others) > 0 {
		c.T.Errorf("the external host saw packets from %q, want %v", all, gateway)
	}
}

// testCluster is a two-node cluster whose worker runs in a QEMU guest.
type testCluster struct{ *fixture.Cluster }

func startWithGuestWorker(t *testing.T) testCluster {
	spec := cluster.Spec{Name: "dist", Nodes: 2, Stack: cmp.Or(cluster.Stack(os.Getenv("KITH_E2E_STACK")), cluster.IPv4)}
	l := testCluster{fixture.Up(t, spec, artifacts.Tests)}
	l.Must(l.BuildKith(t.Context()))
	// The test's connections must resume after a denial, which can outlast the default delay on a slow guest.
	l.InstallKithWithGuestWorker("connections: {resetAfter: 10m}")
	return l
}

// runFlowsPod starts a pod that runs the flows program, and returns the pod's IPs.
func (c testCluster) runFlowsPod(role, node string, args ...string) []string {
	c.T.Helper()
	c.MustKubectl(append([]string{"run", role, "--image", artifacts.FlowsImage, "--labels", "role=" + role, "--overrides",
		fmt.Sprintf(`{"spec": {"nodeName": %q, "terminationGracePeriodSeconds": 0}}`, node), "--"}, args...)...)
	c.MustKubectl("wait", "--for=condition=Ready", "--timeout=10m", "pod/"+role)
	return strings.Fields(c.MustKubectl("get", "pod", role, "-o", "jsonpath={.status.podIPs[*].ip}"))
}

func (c testCluster) readFlowState(pod string) (s fixture.FlowState, err error) {
	err = json.Unmarshal([]byte(c.MustKubectl("logs", "--tail=1", pod)), &s)
	if s.Broken > 0 {
		c.T.Fatalf("a connection of %s was reset: %+v", pod, s)
	}
	return s, err
}

func (c testCluster) awaitFlowState(pod, what string, done func(fixture.FlowState) bool) {
	c.T.Helper()
	c.Await(what, func() error {
		if s, err := c.readFlowState(pod); err != nil || !done(s) {
			return fmt.Errorf("%+v (%v)", s, err)
		}
		return nil
	})
}

func (c testCluster) awaitEchoes(connections int) {
	c.T.Helper()
	before, _ := c.readFlowState("client") // ignore the error: the state is zero until the pod prints its first line
	c.awaitFlowState("client", "traffic flows", func(s fixture.FlowState) bool { return s.Open == connections && s.Echoes > before.Echoes+20 })
}

// checkClientStalled returns nil if the client's counters did not change over its last five log lines. The client
// prints one line per second.
func (c testCluster) checkClientStalled() error {
	lines := strings.Fields(c.MustKubectl("logs", "--tail=5", "client"))
	if len(lines) != 5 || lines[0] != lines[4] {
		return fmt.Errorf("the client reports %s", lines)
	}
	return nil
}

func (c testCluster) awaitGuestStatus(what string, done func(fixture.AgentStatus) bool) (r fixture.AgentStatus) {
	c.T.Helper()
	agent := c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+guestNode, "-o", "jsonpath={.items[0].metadata.name}")
	c.Await(what, func() error {
		out, err := c.Kubectl(c.T.Context(), "-n", "kith-system", "exec", agent, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
		if err := errors.Join(err, json.Unmarshal([]byte(out), &r)); err != nil || !done(r) {
			return fmt.Errorf("%s (%v)", out, err)
		}
		return nil
	})
	return r
}

func (c testCluster) rotateKeys(before fixture.AgentStatus) {
	c.RunKith(0, "mesh", "rotate")
	c.awaitGuestStatus("the guest sends with new keys", func(r fixture.AgentStatus) bool { return r.Keys.Settled > before.Keys.Generation })
}
