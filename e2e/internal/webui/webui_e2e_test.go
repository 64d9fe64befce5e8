//go:build e2e

package webui

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/chromium"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// Expressions for parts of the page.
const (
	liveText   = `document.querySelector(".live")?.textContent`
	noticeText = `document.querySelector(".notices").textContent`
	asideText  = `document.querySelector("aside")?.textContent`
	deniedRows = `[...document.querySelectorAll(".current tbody tr")]`
)

func TestPageSaysWhatItLacks(t *testing.T) {
	c := fixture.Start(t, cluster.Spec{Name: "webui", Nodes: 3, Stack: cluster.Dual})
	c.Must(c.InstallKith(t.Context(), "flows: {history: true}"))
	c.Step("after 20,000 records", testAgainstTop)
	c.Step("one of two replicas", testReplicas)
	c.Step("a finished Job", testFinishedJob)
	c.Step("a team member", testTeamMember)
	c.Step("the API server is down", testAPIServerOutage)
	c.Step("a node is cut off", testSilentNode)
}

// openUI runs `kith ui` until the test ends, and opens its page.
func openUI(c *fixture.Cluster, args ...string) *chromium.Browser {
	cmd := c.KithCommand(append([]string{"ui"}, args...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	c.Must(err)
	c.Must(cmd.Start())
	c.T.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context kills the command
	url, err := bufio.NewReader(out).ReadString('\n')
	c.Must(err)
	b := chromium.Start(c.T)
	b.Resize(1360, 800)
	b.Call("Page.navigate", map[string]any{"url": strings.TrimSpace(url)}, nil)
	b.Await(`/^(live|history only)$/.test(` + liveText + `) && document.querySelector(".item")`)
	return b
}

// awaitPage is like b.Await, with the harness's longer timeout.
func awaitPage(c *fixture.Cluster, b *chromium.Browser, expression string) {
	c.T.Helper()
	fixture.Eventually(c.T, func() error {
		if b.Eval("!!("+expression+")") != "true" {
			return fmt.Errorf("want %s, got the page:\n%s", expression, b.Eval("document.body.innerText"))
		}
		return nil
	})
}

// pod is a running pod.
type pod struct {
	netns string
	ips   []string
}

func startPod(c *fixture.Cluster, namespace, name string, node int) pod {
	c.MustApply(strings.Replace(fixture.IdlePod(name, c.NodeName(node)), "namespace: default", "namespace: "+namespace, 1))
	return awaitPod(c, namespace, name, c.NodeName(node))
}

// startWebServer starts a pod that listens on port 8080.
func startWebServer(c *fixture.Cluster, namespace, name string, node int) pod {
	c.MustApply(strings.Replace(fixture.WebServerPod(name, c.NodeName(node)), "namespace: default", "namespace: "+namespace+", labels: {app: "+name+"}", 1))
	return awaitPod(c, namespace, name, c.NodeName(node))
}

func awaitPod(c *fixture.Cluster, namespace, name, node string) pod {
	c.MustKubectl("-n", namespace, "wait", "--for=condition=Ready", "--timeout=5m", "pod/"+name)
	ips := c.MustKubectl("-n", namespace, "get", "pod", name, "-o", "jsonpath={.status.podIPs[*].ip}")
	return pod{netns: c.RunningPodNetnsIn(namespace, node, name), ips: strings.Fields(ips)}
}

// dial makes one attempt at a TCP connection. An idle pod refuses a connection that the policies allow.
func (p pod) dial(c *fixture.Cluster, ip string, port int) (isAllowed bool) {
	c.Must(nsenter.Path(p.netns, func() error {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(ip, strconv.Itoa(port)), 900*time.Millisecond)
		if isAllowed = !os.IsTimeout(err); err != nil {
			return nil
		}
		return conn.Close()
	}))
	return isAllowed
}

// awaitVerdict dials until the policies have the wanted effect.
func (p pod) awaitVerdict(c *fixture.Cluster, ip string, port int, wantAllowed bool) {
	fixture.Eventually(c.T, func() error {
		if got := p.dial(c, ip, port); got != wantAllowed {
			return fmt.Errorf("connection to %s port %d: got allowed: %t, want %t", ip, port, got, wantAllowed)
		}
		return nil
	})
}

func createNamespace(c *fixture.Cluster, name string) {
	c.MustKubectl("create", "namespace", name)
	c.MustKubectl("-n", name, "wait", "--for=create", "--timeout=5m", "serviceaccount/default")
}

func denyAll(namespace, selector, policyTypes string) string {
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: %s},
  spec: {podSelector: {%s}, policyTypes: [%s]}}`, namespace, selector, policyTypes)
}
