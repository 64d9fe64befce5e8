//go:build e2e

package tenants

import (
	"context"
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

// historyManifest has a client and a server on different nodes. Its arguments are the image and the two nodes.
const historyManifest = `
apiVersion: v1
kind: Pod
metadata: {name: db, namespace: history, labels: {app: db}}
spec:
  nodeName: %[3]s
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: %[1]s, args: [netexec, --http-port=8080], ports: [{name: http, containerPort: 8080}]}
  - {name: second, image: %[1]s, args: [netexec, --http-port=8443, --udp-port=-1]}
  - {name: third, image: %[1]s, args: [netexec, --http-port=9000, --udp-port=-1]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: history, labels: {app: web}}
spec: {nodeName: %[2]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [pause]}]}
`

// storedHistory is the documented format, as a client other than Kith would read it.
type storedHistory struct {
	Since, CompleteUntil time.Time
	Gaps                 []storedGap
	Entries              []storedEntry
	Endpoints            map[string]struct{ Labels map[string]string }
}

type storedGap struct {
	Node, Cause string
	From, Until time.Time
}

type storedEntry struct {
	Subject, Peer, Direction  string
	Port                      int
	PortNames                 []string
	Answered, LongLived, Scan bool
	DomainExpired             bool
}

// hasConnection reports whether both ends of an answered connection from web to db are stored.
func (h storedHistory) hasConnection(port int, also func(storedEntry) bool) bool {
	has := func(subject, direction, peer string) bool {
		return slices.ContainsFunc(h.Entries, func(e storedEntry) bool {
			return e.Subject == subject && e.Direction == direction && e.Peer == peer && e.Port == port && e.Answered && (also == nil || also(e))
		})
	}
	return has("history/Pod/web", "egress", "history/Pod/db") && has("history/Pod/db", "ingress", "history/Pod/web")
}

func (h storedHistory) hasGap(node, cause string, at time.Time) bool {
	return slices.ContainsFunc(h.Gaps, func(g storedGap) bool { return g.Node == node && g.Cause == cause && g.Until.After(at) })
}

// historyFixture holds the deployed historyManifest, and a user with the role view.
type historyFixture struct {
	viewer   user
	serverIP string
}

func TestTrafficHistoryIsCompleteOrHasGaps(t *testing.T) {
	createNamespace(t, "history")
	shared.For(t).MustApply(fmt.Sprintf(historyManifest, artifacts.AgnhostImage, shared.Members[0].Name, shared.Members[1].Name))
	s := historyFixture{viewer: namespaceUser(t, "history", "view")}
	awaitPods(t, "history")
	s.serverIP = kubectl(t, "-n", "history", "get", "pod", "db", "-o", "jsonpath={.status.podIP}")
	if !t.Run("new connection", s.testNewConnection) {
		return
	}
	t.Run("write access", s.testWriteAccess)
	t.Run("restart with an open connection", s.testRestart)
	t.Run("port scan", s.testPortScan)
	t.Run("quota", s.testQuota)
}

// inClient runs a shell script in the pod web, with the server's IP as $0.
func (s historyFixture) inClient(t *testing.T, script string) error {
	_, err := shared.Kubectl(t.Context(), "-n", "history", "exec", "web", "--", "sh", "-c", script, s.serverIP)
	return err
}

func (s historyFixture) awaitHistory(t *testing.T, condition string, met func(storedHistory) bool) (h storedHistory) {
	t.Helper()
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 2 * time.Second}.Require(t, func() error {
		text, err := s.viewer.kubectl(t, "get", "--raw", "/apis/kith.network/v1alpha1/namespaces/history/traffichistories/kith")
		if err != nil {
			return err
		}
		h = storedHistory{}
		if err := json.Unmarshal([]byte(text), &h); err != nil || !met(h) {
			return fmt.Errorf("want %s, got %s (%v)", condition, text, err)
		}
		return nil
	})
	return h
}

func (s historyFixture) testNewConnection(t *testing.T) {
	fixture.Eventually(t, func() error { return s.inClient(t, "nc -z -w 2 $0 8080") })
	connected := time.Now()
	h := s.awaitHistory(t, "a history that is complete after the connection", func(h storedHistory) bool { return h.CompleteUntil.After(connected) })
	hasPortName := func(e storedEntry) bool { return slices.Equal(e.PortNames, []string{"http"}) }
	if !h.hasConnection(8080, hasPortName) || h.Endpoints["history/Pod/db"].Labels["app"] != "db" || len(h.Gaps) > 0 {
		t.Errorf("got %+v, want the connection and no gaps", h)
	}
	table, err := s.viewer.kubectl(t, "get", "traffichistory")
	fixture.Must(t, err)
	fixture.CheckContains(t, table, "COMPLETE-UNTIL", "kith")
}

func (s historyFixture) testWriteAccess(t *testing.T) {
	admin := namespaceUser(t, "history", "admin")
	for _, u := range []user{s.viewer, admin} {
		for _, args := range [][]string{{"label", "traffichistory", "kith", "a=b"}, {"delete", "traffichistory", "kith"}, {"get", "traffichistories", "-n", "kube-system"}} {
			if _, err := u.kubectl(t, args...); !strings.Contains(fmt.Sprint(err), "Forbidden") {
				t.Errorf("kubectl %s: got %v, want Forbidden", args, err)
			}
		}
	}
	// The namespace has no pods, so the agents do not write its TrafficHistory.
	createNamespace(t, "history-empty")
	const agentUser = "--as=system:serviceaccount:kith-system:kith"
	writeAsAgent := func(verb, name, metadata string, version int) error {
		path := filepath.Join(t.TempDir(), "object.yaml")
		fixture.Must(t, os.WriteFile(path, fmt.Appendf(nil, `{apiVersion: kith.network/v1alpha1, kind: TrafficHistory, formatVersion: %d,
  since: "2026-01-01T00:00:00Z", metadata: {namespace: history-empty, name: %s, %s}}`, version, name, metadata), 0o600))
		_, err := shared.Kubectl(t.Context(), agentUser, verb, "--validate=false", "-f", path)
		return err
	}
	refused := func(want string, err error) {
		t.Helper()
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want a refusal with %q", err, want)
		}
	}
	refused("named kith", writeAsAgent("create", "other", "", 1))
	refused("finalizers", writeAsAgent("create", "kith", "finalizers: [example.com/stay]", 1))
	fixture.Must(t, writeAsAgent("create", "kith", "labels: {tenant: a}, annotations: {a: b}", 2))
	refused("must keep the labels", writeAsAgent("replace", "kith", "annotations: {a: b}", 2))
	refused("older format", writeAsAgent("replace", "kith", "labels: {tenant: a}, annotations: {a: b}", 1))
	_, err := shared.Kubectl(t.Context(), agentUser, "-n", "history-empty", "delete", "traffichistory", "kith")
	refused("cannot delete", err)
	kubectl(t, "-n", "history-empty", "delete", "traffichistory", "kith")
}

func (s historyFixture) testRestart(t *testing.T) {
	// The connection to port 8443 stays open. The client sends no request, and the server's idle timeout starts only
	// after a request.
	fixture.Must(t, s.inClient(t, "(sleep 900 | nc $0 8443) >/dev/null 2>&1 & nc -z -w 2 $0 9000"))
	before := s.awaitHistory(t, "any history", func(storedHistory) bool { return true })
	restarted := time.Now()
	restartAgents(t)
	ready := time.Now()
	h := s.awaitHistory(t, "a history that is complete after the restart", func(h storedHistory) bool { return h.CompleteUntil.After(ready) })
	if !h.Since.Equal(before.Since) || !h.hasConnection(8080, nil) || !h.hasConnection(9000, nil) || !h.hasConnection(8443, func(e storedEntry) bool { return e.LongLived }) {
		t.Errorf("got %+v, want the earlier connections and the open one", h)
	}
	for _, node := range shared.Members[:2] {
		if !h.hasGap(node.Name, "AgentDown", restarted) {
			t.Errorf("got %+v, want a gap for the restart on %s", h.Gaps, node.Name)
		}
	}
	t.Logf("gaps after the restart: %+v", h.Gaps)
	fixture.CheckContains(t, clusterAdmin().cli(t).RunKith(0, "flows", "-n", "history", "-o", "json"), `"alreadyOpen":true`, `"port":8443`)
}

func (s historyFixture) testPortScan(t *testing.T) {
	fixture.Must(t, s.inClient(t, "nc -z -w 1 $0 10000-12000; true"))
	scanned := time.Now()
	h := s.awaitHistory(t, "a history that is complete after the scan", func(h storedHistory) bool { return h.CompleteUntil.After(scanned) })
	if len(h.Entries) > 40 || !slices.ContainsFunc(h.Entries, func(e storedEntry) bool { return e.Scan }) || !h.hasConnection(8080, nil) || !h.hasConnection(8443, nil) {
		t.Errorf("got %+v, want few entries, with the scan and the real connections", h)
	}
	t.Logf("%d entries after a scan of 2,001 ports; gaps: %+v", len(h.Entries), h.Gaps)
}

// testQuota deletes the object while a quota prevents a new one, and then removes the quota.
func (s historyFixture) testQuota(t *testing.T) {
	const resource = "count/traffichistories.kith.network"
	kubectl(t, "-n", "history", "create", "quota", "none", "--hard="+resource+"=0")
	t.Cleanup(func() {
		_, _ = shared.Kubectl(context.Background(), "-n", "history", "delete", "quota", "none", "--ignore-not-found")
	})
	fixture.Eventually(t, func() error {
		if kubectl(t, "-n", "history", "get", "quota", "none", "-o", "jsonpath={.status.hard}") == "" {
			return fmt.Errorf("the quota on %s is not active", resource)
		}
		return nil
	})
	kubectl(t, "-n", "history", "delete", "traffichistory", "kith")
	deleted := time.Now()
	fixture.Must(t, s.inClient(t, "nc -z -w 2 $0 8443"))
	awaitProblem := func(want bool) {
		t.Helper()
		fixture.Eventually(t, func() error {
			if out, _ := clusterAdmin().cli(t).TryKith("status"); strings.Contains(out, "HistoryWriteFailed") != want {
				return fmt.Errorf("want HistoryWriteFailed: %t, got:\n%s", want, out)
			}
			return nil
		})
	}
	awaitProblem(true)
	kubectl(t, "-n", "history", "delete", "quota", "none")
	h := s.awaitHistory(t, "a new history", func(h storedHistory) bool { return h.CompleteUntil.After(deleted) && h.hasConnection(8443, nil) })
	t.Logf("since %v; gaps: %+v", h.Since, h.Gaps)
	awaitProblem(false)
}
