//go:build e2e

package ends

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	postgresVersion = "15"

	postgresServer = `initdb --no-sync -A trust /tmp/data; echo host all all all trust >>/tmp/data/pg_hba.conf; exec postgres -D /tmp/data -h '*' -k /tmp`
	// postgresClient takes the lock, and then waits for input. As a container's first process, psql ignores SIGTERM.
	postgresClient = `until pg_isready -h %s; do busybox sleep 1; done; exec psql -h %[1]s -c 'select pg_advisory_lock(1)' -f -`

	postgresPod = `---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s, labels: {app: %[1]s}}
spec:
  nodeName: %[3]s
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 2
  volumes: [{name: debian, hostPath: {path: %q}}]
  containers:
  - name: postgres
    image: ` + debianImage + `
    command: [/bin/dash, -ec, %q]
    env: [{name: PATH, value: "/usr/lib/postgresql/` + postgresVersion + `/bin:/usr/bin:/bin"}]
    stdin: true
    resources: {requests: {cpu: 200m}}
    volumeMounts: [{name: debian, mountPath: /debian, readOnly: true}]
`
)

// checkLockOfDeletedClientIsFreed force-deletes a client that holds a lock in PostgreSQL on another node, under default
// deny. A second session waits for the lock, and reports when it got it.
func checkLockOfDeletedClientIsFreed(r *run) {
	c, tree := r.Cluster, r.debianTree
	r.startPods(workload{app: nearNode, node: 1, hostNetwork: true})
	r.processes[nearNode].send(c, tcpend.Command{Verb: tcpend.WatchLinks})
	c.MustApply(r.networkPolicy("default-deny", "podSelector: {}, policyTypes: [Ingress, Egress]") +
		r.networkPolicy("server", "podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}], ports: [{port: 5432}]}]") +
		r.networkPolicy("client", "podSelector: {matchLabels: {app: client}}, egress: [{to: [{podSelector: {matchLabels: {app: server}}}], ports: [{port: 5432}]}]") +
		r.object("v1", "Service", "server", "selector: {app: server}, ports: [{port: 5432}]"))
	clusterIP := r.kubectl("get", "service", "server", "-o", "jsonpath={.spec.clusterIP}")
	c.MustApply(fmt.Sprintf(postgresPod, "server", r.namespace, c.NodeName(0), tree, postgresServer) +
		fmt.Sprintf(postgresPod, "client", r.namespace, c.NodeName(1), tree, fmt.Sprintf(postgresClient, clusterIP)))

	query := func(sql string) (string, error) {
		out, err := c.Kubectl(c.T.Context(), "-n", r.namespace, "exec", "server", "--", "psql", "-h", "/tmp", "-qAtc", sql)
		return strings.TrimSpace(out), err
	}
	awaitSessions := func(condition, want string) {
		c.Await(condition, func() error {
			if got, err := query("select count(*) from pg_locks where locktype = 'advisory'"); got != want {
				return fmt.Errorf("got %q sessions (%v), want %s", got, err, want)
			}
			return nil
		})
	}
	awaitSessions("the client holds the lock", "1")
	var acquired string
	waiter := make(chan error, 1)
	go func() {
		var err error
		acquired, err = query("set lock_timeout = '90s'; select pg_advisory_lock(1); select (extract(epoch from clock_timestamp()) * 1000)::bigint")
		waiter <- err
	}()
	awaitSessions("a second session waits for the lock", "2")

	vethIndex := strings.TrimSpace(r.kubectl("exec", "client", "--", "busybox", "cat", "/sys/class/net/eth0/iflink"))
	r.kubectl("delete", "--force", "pod", "client")
	deleted := r.awaitVethRemoval(vethIndex)
	fixture.MustDo(c.T, "wait for the lock", <-waiter)
	milliseconds, err := strconv.ParseInt(acquired, 10, 64)
	c.Must(err)
	delay := time.UnixMilli(milliseconds).Sub(deleted)
	c.T.Logf("the lock was free %.1f s after CNI DEL", delay.Seconds())
	if delay > deletionLimit {
		c.T.Errorf("got a delay of %s, want at most %s", delay, deletionLimit)
	}
}
