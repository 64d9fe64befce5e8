//go:build e2e

package tenants

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// cachingClient holds one connection to an IP. Once /resolve exists, it resolves a name once and then keeps connecting
// to the IP. Its arguments are the image, the node, the IP, the port of the lasting connection and the HTTP port.
const cachingClient = `
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: risks, labels: {app: client}}
spec:
  nodeName: %[2]s
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: %[1]s
    command:
    - sh
    - -c
    - |
      (while sleep 1; do echo ping; done) | busybox nc %[3]s %[4]d &
      until [ -e /resolve ]; do sleep 1; done
      until timeout 30 wget -qO /dev/null http://cached.example.com.:%[5]d/; do sleep 1; done
      while sleep 2; do timeout 30 wget -qO /dev/null http://%[3]s:%[5]d/; done
`

// cachedDomainPolicy allows DNS and one domain.
const cachedDomainPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: domain, namespace: risks}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchLabels: {kith.network/domain: cached.example.com}}}]
  - ports: [{port: 53, protocol: UDP}]
`

// TestDryRunReportsWhatADomainRuleOrACrashWouldHide covers three cases in which the history seems to show that a policy
// is safe: a connection to an IP that was never resolved, a client that ignores the TTL, and a killed agent.
func TestDryRunReportsWhatADomainRuleOrACrashWouldHide(t *testing.T) {
	address, node := serveExternalDomains(t, "cached.example.com")["cached.example.com"], shared.Members[1].Name
	createNamespace(t, "risks")
	viewer := namespaceUser(t, "risks", "view")
	shared.For(t).MustApply(fmt.Sprintf(cachingClient, artifacts.BusyboxImage, node, address, externalEchoPort, externalHTTPPort))
	awaitPods(t, "risks")
	awaitHistory := func(condition string, met func(storedHistory) bool) {
		t.Helper()
		fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 3 * time.Second}.Await(t, condition, func() error {
			var h storedHistory
			text, err := viewer.kubectl(t, "get", "traffichistory", "kith", "-o", "json")
			if err == nil && (json.Unmarshal([]byte(text), &h) != nil || !met(h)) {
				err = fmt.Errorf("got %s", text)
			}
			return err
		})
	}
	awaitEntry := func(condition string, matches func(storedEntry) bool) {
		t.Helper()
		awaitHistory(condition, func(h storedHistory) bool { return slices.ContainsFunc(h.Entries, matches) })
	}
	awaitEntry("the lasting connection", func(e storedEntry) bool { return e.Port == externalEchoPort })
	kubectl(t, "-n", "risks", "exec", "client", "--", "busybox", "touch", "/resolve")
	awaitEntry("a connection after the answer expired", func(e storedEntry) bool { return e.DomainExpired })

	enforced := filepath.Join(t.TempDir(), "policy.yaml")
	fixture.Must(t, os.WriteFile(enforced, []byte(cachedDomainPolicy), 0o600))
	out := viewer.cli(t).RunKith(1, "policy", "dry-run", "-f", enforced)
	fixture.CheckContains(t, out, fmt.Sprintf("cached.example.com (after the DNS answer expired) %d/TCP", externalHTTPPort), fmt.Sprintf(" %d/TCP", externalEchoPort))

	killed := time.Now()
	fixture.Must(t, shared.Kill(node, "kith-agent"))
	awaitHistory("a gap for the crash", func(h storedHistory) bool { return h.hasGap(node, "AgentCrashed", killed.Add(-time.Second)) })
	if out, _ := viewer.cli(t).TryKith("policy", "dry-run", "-f", enforced); !strings.Contains(out, "Flow records are incomplete: risks on "+node) {
		t.Errorf("got no significant gap after the crash:\n%s", out)
	}
	kubectl(t, "-n", "kith-system", "rollout", "status", "daemonset/kith", fmt.Sprint("--timeout=", fixture.WaitTimeout))
}
