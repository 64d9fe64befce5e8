//go:build e2e

package migrate

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/image"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestMigrationFromFlannelKeepsServiceUp moves three nodes from flannel to Kith while a Service is under load.
func TestMigrationFromFlannelKeepsServiceUp(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "migrate", Nodes: 3})
	l.InstallFlannel()
	startWorkloads(l)
	fixture.CheckContains(t, l.RunKith(1, "install", "--image", l.Image), "MigrationRequired", "flannel")
	l.MustApply(fixture.HostPortPod(l.NodeName(1)))
	l.KubectlWithTimeout("wait", "pod/app", "--for=condition=Ready")
	fixture.CheckContains(t, l.RunKith(1, "migrate", "--yes", "--image", l.Image), "no controller would recreate pod default/app")
	fixture.CheckContains(t, l.RunKith(0, "migrate", "--dry-run", "--force", "--image", l.Image), "flannel.1", "default/web-")
	l.CheckNoLeftovers("a dry run", `kith0|^\S+/kith|kith.network/migr`)

	checkAvailabilityDuring(l, "one node", func() { l.RunKith(0, "migrate", "--yes", "--force", "--image", l.Image, "--node", l.NodeName(1)) })
	fixture.CheckContains(t, l.RunKith(0, "status"), "MigrationUnencrypted", l.NodeName(0), l.NodeName(2))
	fixture.CheckContains(t, l.RunKith(1, "migrate", "finish", "--yes"), "not migrated yet")
	fixture.CheckContains(t, l.RunKith(1, "uninstall", "--yes"), "migration is in progress")
	checkAvailabilityDuring(l, "a PodDisruptionBudget that blocks", func() { checkDisruptionBudget(l) })
	checkAvailabilityDuring(l, "interruption and resume", func() {
		l.InterruptKith("starting the agent", "migrate", "--yes", "--node", l.NodeName(2))
		l.RunKith(0, "migrate", "--yes", "--node", l.NodeName(2))
	})
	checkAvailabilityDuring(l, "rollback of one node, and its return", func() {
		l.RunKith(0, "migrate", "rollback", "--yes", "--node", l.NodeName(1))
		l.RunKith(0, "migrate", "--yes", "--node", l.NodeName(1))
	})
	checkAvailabilityDuring(l, "interrupted rollback", func() {
		l.InterruptKith("removing Kith from the node", "migrate", "rollback", "--yes")
		l.RunKith(0, "migrate", "rollback", "--yes")
	})
	l.CheckNoLeftovers("the rollback", `kith[0-9-]|inet kith|proto 75|kith.network/[^e]|lib/kith/|run/kith|extern_learn|^\S+/kith`)
	checkServerPodMTU(l, fixture.FlannelMTU)
	migrateAll(l)
}

const kithMTU = "1440"

func migrateAll(c *fixture.Cluster) {
	c.T.Helper()
	checkAvailabilityDuring(c, "all nodes", func() {
		fixture.CheckContains(c.T, c.RunKith(0, "migrate", "--yes", "--image", c.Image), "All nodes use Kith")
	})
	fixture.CheckContains(c.T, c.RunKith(1, "migrate", "finish", "--yes"), "flannel is still installed")
	checkAvailabilityDuring(c, "finish", func() {
		c.MustKubectl("-n", "kube-flannel", "delete", "daemonset", "kube-flannel-ds", "--cascade=foreground")
		fixture.CheckContains(c.T, c.RunKith(1, "migrate", "rollback", "--yes"), "no DaemonSet of the previous plugin")
		c.RunKith(0, "migrate", "finish", "--yes")
	})
	c.CheckNoFlannelLeftovers()
	checkServerPodMTU(c, kithMTU)
	if out := c.RunKith(0, "status"); strings.Contains(out, "Migration") {
		c.T.Error("kith status still reports the migration")
	}
	c.RunKith(0, "test")
	checkEnforcement(c)
}

func checkDisruptionBudget(c *fixture.Cluster) {
	c.T.Helper()
	web := func() string {
		return c.MustKubectl("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName="+c.NodeName(2), "-o", "jsonpath={.items[*].metadata['name','deletionTimestamp']}")
	}
	budget := func(n int) {
		c.MustKubectl("patch", "pdb/web", "--type=merge", "-p", fmt.Sprintf(`{"spec":{"maxUnavailable":%d}}`, n))
	}
	c.KubectlWithTimeout("rollout", "status", "deployment/web")
	before := web()
	budget(0)
	fixture.CheckContains(c.T, c.RunKith(1, "migrate", "--yes", "--node", c.NodeName(2), "--timeout=15s"), "PodDisruptionBudget allows no eviction", "to resume")
	if after := web(); after != before || before == "" {
		c.T.Errorf("the protected pods changed from %q to %q", before, after)
	}
	budget(1)
}

const webWorkloads = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  selector: {app: web}
  ports: [{name: private, port: 8080}, {name: public, port: 8081, nodePort: 30081}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}, {ports: [{port: 8081}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: web}}}]
      containers: [{name: web, image: webload:local, args: [serve], readinessProbe: {tcpSocket: {port: 8081}, periodSeconds: 1}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: tolerant}
spec:
  selector: {matchLabels: {app: tolerant}}
  template:
    metadata: {labels: {app: tolerant}}
    spec:
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: webload:local, args: [serve], ports: [{containerPort: 8081, hostPort: 8089}]}]
`

// clientDaemonSet runs a client on every node. The NetworkPolicy allows the DaemonSet named "client" and denies the one
// named "denied".
const clientDaemonSet = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      volumes: [{name: log, hostPath: {path: /var/log}}]
      containers:
      - name: client
        image: webload:local
        args: [get, "http://10.96.0.80:8080", "/log/$(POD).requests"]
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        volumeMounts: [{name: log, mountPath: /log}]
`

// loadProgramImage builds a program, loads it into the nodes as the image NAME:local, and returns the program's path.
func loadProgramImage(c *fixture.Cluster, name string) string {
	c.T.Helper()
	program, err := c.Builder.Program(c.T.Context(), name)
	c.Must(err)
	archive := filepath.Join(c.T.TempDir(), name+".tar")
	c.Must(image.Write(archive, image.Image{
		Names: []string{"docker.io/library/" + name + ":local"}, Entrypoint: []string{"/" + name}, Files: []image.File{{Path: "/" + name, Source: program}},
	}))
	c.Must(c.LoadImageArchive(c.T.Context(), archive))
	return program
}

func startWorkloads(c *fixture.Cluster) {
	c.T.Helper()
	program := loadProgramImage(c, "webload")
	c.MustApply(webWorkloads)
	c.KubectlWithTimeout("rollout", "status", "deployment/web")
	c.MustApply(fmt.Sprintf(clientDaemonSet, "client") + "---" + fmt.Sprintf(clientDaemonSet, "denied"))
	c.KubectlWithTimeout("rollout", "status", "daemonset")
	for _, n := range c.Members {
		cmd := c.Outside(program, "get", fmt.Sprintf("http://%s:30081", n.Addresses[0]), filepath.Join(c.NodeDir(n.Name), "log", "nodeport-"+n.Name+".requests"))
		c.Must(cmd.Start())
		c.T.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	}
}

// checkServerPodMTU waits until every node's hostPort and NodePort are served by pods with the given MTU. The servers
// respond with their MTU, which shows whether flannel or Kith set up the pod.
func checkServerPodMTU(c *fixture.Cluster, mtu string) {
	c.T.Helper()
	for _, n := range c.Members {
		for _, port := range []int{8089, 30081} {
			fixture.Eventually(c.T, func() error {
				out, err := c.OutsideRun(c.T.Context(), "curl", "-sm2", fmt.Sprintf("http://%s:%d", n.Addresses[0], port))
				if out != mtu {
					return fmt.Errorf("port %d of node %s: got MTU %q (%v), want %s", port, n.Name, out, err, mtu)
				}
				return nil
			})
		}
	}
}

type loggedRequest struct {
	start    time.Time
	response string
}

func (r loggedRequest) failed() bool { return r.response == "-" }

// readRequestLogs returns the logged requests of each client whose name has the prefix, by log file name and in
// chronological order.
func readRequestLogs(c *fixture.Cluster, prefix string) map[string][]loggedRequest {
	c.T.Helper()
	files, err := filepath.Glob(filepath.Join(c.NodeDir("*"), "log", prefix+"-*.requests"))
	c.Must(err)
	all := map[string][]loggedRequest{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		c.Must(err)
		var list []loggedRequest
		for line := range strings.Lines(string(text)) {
			var r loggedRequest
			var milliseconds int64
			if _, err := fmt.Sscanf(line, "%d %s\n", &milliseconds, &r.response); err == nil {
				r.start = time.UnixMilli(milliseconds)
				list = append(list, r)
			}
		}
		slices.SortFunc(list, func(a, b loggedRequest) int { return a.start.Compare(b.start) })
		all[filepath.Base(file)] = list
	}
	return all
}

// longestOutage returns the longest outage that any client with the name prefix saw after since. Failures less than 500
// ms apart count as one outage, even with successes in between, so that the loss of a single replica also counts.
func longestOutage(c *fixture.Cluster, prefix string, since time.Time) (longest time.Duration, summary string) {
	sent, failed, worst := 0, 0, "none"
	for name, list := range readRequestLogs(c, prefix) {
		var first, last time.Time
		for _, r := range list {
			if r.start.Before(since) {
				continue
			}
			if sent++; !r.failed() {
				continue
			}
			if failed++; r.start.Sub(last) >= 500*time.Millisecond {
				first = r.start
			}
			if last = r.start; last.Sub(first)+50*time.Millisecond > longest {
				longest = last.Sub(first) + 50*time.Millisecond
				worst = fmt.Sprintf("%s at %s, %.1f s after its start", name, first.Format("15:04:05.0"), first.Sub(list[0].start).Seconds())
			}
		}
	}
	if sent < 20 {
		c.T.Errorf("the %s clients sent only %d requests", prefix, sent)
	}
	return longest, fmt.Sprintf("%d of %d requests failed, longest outage %.2f s (%s)", failed, sent, longest.Seconds(), worst)
}

// checkAvailabilityDuring checks that the Service stays available to pods while step runs. NodePort failures are only
// logged, because a node's NodePorts are unavailable while the node switches plugins.
func checkAvailabilityDuring(c *fixture.Cluster, name string, step func()) {
	c.T.Helper()
	start := time.Now()
	step()
	c.KubectlWithTimeout("rollout", "status", "daemonset")
	time.Sleep(3 * time.Second) // let the clients that have just started log some requests
	longest, summary := longestOutage(c, "client", start)
	_, nodePorts := longestOutage(c, "nodeport", start)
	c.T.Logf("%s, from %s: %.0f s\nfrom pods: %s\nthrough NodePorts: %s", name, start.Format("15:04:05.0"), time.Since(start).Seconds(), summary, nodePorts)
	if longest > 2*time.Second {
		c.T.Errorf("%s: the Service had an outage of %s", name, longest)
	}
}

// checkEnforcement checks from the request logs that the denied clients got responses from pods on flannel, which
// enforces no policies, and never from pods on Kith.
func checkEnforcement(c *fixture.Cluster) {
	c.T.Helper()
	responses := func(prefix string) map[string]int {
		counts := map[string]int{}
		for _, list := range readRequestLogs(c, prefix) {
			for _, r := range list {
				counts[r.response]++
			}
		}
		return counts
	}
	allowed, denied := responses("client"), responses("denied")
	c.T.Logf("responses by MTU: %v to allowed clients, %v to denied ones", allowed, denied)
	if allowed[kithMTU] == 0 || denied[kithMTU] > 0 || denied["-"] == 0 || len(denied) != 2 {
		c.T.Error("want responses from Kith's pods to the allowed clients only, and from flannel's to both")
	}
}
