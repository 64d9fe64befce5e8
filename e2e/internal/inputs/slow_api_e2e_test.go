//go:build e2e

package inputs

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"path"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	responseDelay = 10 * time.Second
	// maxLag leaves time for a busy machine, but not for a second request.
	maxLag = responseDelay + 5*time.Second
	// policyChanges take long enough for three of the agent's checks of each watch.
	policyChanges = 9
)

const podManifest = `
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: default, labels: {app: %[1]s}}
spec:
  nodeName: %[2]s
  automountServiceAccountToken: false
  containers: [{name: idle, image: %[3]q, resources: {requests: {cpu: 50m}}}]
`

const serverPolicyManifest = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: default}
spec:
  podSelector: {matchLabels: {app: server}}
  ingress: [{ports: [{port: %d}]}]
`

// slowNode is a node whose agent gets every response late. It runs a client and a server pod.
type slowNode struct {
	name        string
	proxy       *fixture.APIProxy
	clientNetns string
	serverIP    string
	allowedPort int // the only port that the latest policy allows
}

func TestSlowAPIServerOnlyDelaysChanges(t *testing.T) {
	c := fixture.Start(t, cluster.Spec{Name: "slowapi", Nodes: 2, AuditAgentLists: true})
	c.CLI.Outside = true
	c.Must(c.InstallKith(t.Context()))
	n := &slowNode{name: c.NodeName(1), allowedPort: 9000}
	var err error
	n.proxy, err = c.StartAPIProxy(t.Context(), n.name)
	c.Must(err)
	defer func() { c.Must(n.proxy.Close()) }()
	c.Await("the agent uses the proxy", n.proxy.RedirectAgent)
	n.changePolicy(c)
	n.clientNetns = n.startPod(c, "client")
	n.startPod(c, "server")
	n.serverIP = c.MustKubectl("get", "pod", "server", "-o", "jsonpath={.status.podIP}")
	c.AwaitKith("status", 0)

	n.proxy.SetDelay(responseDelay)
	c.Step("changes take effect without more lists", n.checkPolicyChanges)
	c.Step("a pod starts", func(c *fixture.Cluster) { n.startPod(c, "late") })
	c.Step("status --wait covers a deleted policy", n.checkWaitCoversDeletedPolicy)
	c.Step("status names the node", n.checkStatusNamesNode)
	c.Step("a restarted agent becomes ready", n.checkRestart)
}

// startPod returns the network namespace of a new pod once the pod is ready.
func (n *slowNode) startPod(c *fixture.Cluster, name string) string {
	c.MustApply(fmt.Sprintf(podManifest, name, n.name, artifacts.PauseImage))
	return c.PodNetns(n.name, name)
}

func (n *slowNode) changePolicy(c *fixture.Cluster) {
	n.allowedPort++
	c.MustApply(fmt.Sprintf(serverPolicyManifest, n.allowedPort))
}

// requireLatestPolicy returns an error unless the client reaches the allowed port. Nothing listens there, so the
// server refuses a connection that the policy does not drop.
func (n *slowNode) requireLatestPolicy() error {
	return nsenter.Path(n.clientNetns, func() error {
		_, err := net.DialTimeout("tcp4", net.JoinHostPort(n.serverIP, fmt.Sprint(n.allowedPort)), 500*time.Millisecond)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		return fmt.Errorf("connect to the server: got %v, want a refusal", err)
	})
}

// checkPolicyChanges compares the agent's lists with those of the other node's agent, which has no delay.
func (n *slowNode) checkPolicyChanges(c *fixture.Cluster) {
	slowBefore, controlBefore := countFullLists(c, n.name), countFullLists(c, c.NodeName(0))
	if slowBefore["networkpolicies"] == 0 {
		c.T.Fatalf("got the full lists %v, want at least the initial list of networkpolicies", slowBefore)
	}
	for range policyChanges {
		n.checkPolicyChange(c)
	}
	control := countFullLists(c, c.NodeName(0))
	for resource, total := range countFullLists(c, n.name) {
		if got, want := total-slowBefore[resource], control[resource]-controlBefore[resource]; got > want {
			c.T.Errorf("got %d full lists of %s, want at most the %d of an agent without the delay", got, resource, want)
		}
	}
}

// checkPolicyChange runs kith status while a change is on its way. The lag ends with the start of the last probe that
// failed, so a slow test process does not add to it.
func (n *slowNode) checkPolicyChange(c *fixture.Cluster) {
	requested := time.Now()
	n.changePolicy(c)
	accepted := time.Now()
	var exitCode int
	var statusEnded, lastOutdated time.Time
	var status sync.WaitGroup
	defer status.Wait()
	status.Go(func() {
		_, exitCode = c.TryKith("status")
		statusEnded = time.Now()
	})
	c.Await("the change takes effect", func() error {
		start := time.Now()
		err := n.requireLatestPolicy()
		if err != nil {
			lastOutdated = start
		}
		return err
	})
	if elapsed := time.Since(requested); elapsed < responseDelay {
		c.T.Fatalf("the change took %s, want at least the proxy's delay of %s", elapsed, responseDelay)
	}
	if lag := lastOutdated.Sub(accepted); lag > maxLag {
		c.T.Errorf("the node lacked a change after %s, want it within %s", lag, maxLag)
	}
	status.Wait()
	if exitCode == 0 && lastOutdated.After(statusEnded) {
		c.T.Error("kith status exited with 0 while the node lacked an earlier change")
	}
}

// checkWaitCoversDeletedPolicy makes two changes after which the node's objects equal the API server's, although the
// node has received neither change.
func (n *slowNode) checkWaitCoversDeletedPolicy(c *fixture.Cluster) {
	c.AwaitKith("status", 0)
	c.MustApply(policy("brief"))
	deleted := time.Now()
	c.MustKubectl("delete", "networkpolicy", "brief")
	c.MustKith("status --wait", 0)
	if elapsed := time.Since(deleted); elapsed < responseDelay {
		c.T.Errorf("kith status --wait ended %s after a change that needs %s to reach a node", elapsed, responseDelay)
	}
}

// checkStatusNamesNode holds the responses until kith status has ended, so that the result does not depend on timing.
func (n *slowNode) checkStatusNamesNode(c *fixture.Cluster) {
	n.proxy.SetDelay(time.Hour)
	n.changePolicy(c)
	_, err := c.CheckKith("status", 1, "error NodeBehind", "networkpolicies", "Seen on: "+n.name, "outdated")
	n.proxy.SetDelay(responseDelay)
	c.Must(err)
	c.AwaitKith("status", 0)
	c.Must(n.requireLatestPolicy())
}

func (n *slowNode) checkRestart(c *fixture.Cluster) {
	// responseDelay equals client-go's default timeout for a TLS handshake, so some handshakes would just meet it.
	n.proxy.SetDelay(responseDelay + time.Second)
	killed := time.Now()
	c.Must(c.Kill(n.name, "kith-agent"))
	n.changePolicy(c)
	c.Await("the new agent is ready", func() error {
		s, err := c.FetchAgentStatus(n.name)
		if s.Ready && s.Started.After(killed) {
			return nil
		}
		return errors.Join(fmt.Errorf("the agent of %s reports %q", s.Started.Format(time.TimeOnly), s.Reasons), err)
	})
	c.Must(n.requireLatestPolicy())
	n.proxy.SetDelay(responseDelay)
	n.checkPolicyChange(c)
	c.AwaitKith("status", 0)
}

// countFullLists returns how often a node's agents have listed each resource, except for lists of a single object.
func countFullLists(c *fixture.Cluster, node string) map[string]int {
	uris, err := c.AgentListRequests(node)
	c.Must(err)
	counts := map[string]int{}
	for _, uri := range uris {
		u, err := url.Parse(uri)
		c.Must(err)
		query := u.Query()
		if query.Get("limit") != "1" && !strings.Contains(query.Get("fieldSelector"), "metadata.name=") {
			counts[path.Base(u.Path)]++
		}
	}
	return counts
}
