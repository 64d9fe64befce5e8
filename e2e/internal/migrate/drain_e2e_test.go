//go:build e2e

package migrate

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestMigrationHandlesVolumesCordonsAndDeadNodes migrates and rolls back the two workers of a flannel cluster. Each
// subtest starts from the state that the previous one left.
func TestMigrationHandlesVolumesCordonsAndDeadNodes(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "migrate", Nodes: 3})
	l.InstallFlannel()
	loadProgramImage(l, "webload")
	loadProgramImage(l, "csiplugin")
	l.MustApply(csiDriver)
	l.KubectlWithTimeout("rollout", "status", "daemonset/csi")
	l.MustApply(fmt.Sprintf(statefulSetWithVolume, l.NodeName(1), l.NodeName(2)))
	for _, tt := range []struct {
		name string
		run  func(drainTest)
	}{
		{"volume is unmounted before its plugin stops", drainTest.volumeIsUnmountedFirst},
		{"cordon releases a budget and outlasts an interruption", drainTest.cordonReleasesBudget},
		{"rollback keeps an administrator's cordon", drainTest.foreignCordonIsKept},
		{"drain without a cordon is resumed", drainTest.drainWithoutCordonIsResumed},
		{"dead node is named and skipped", drainTest.deadNodeIsSkipped},
	} {
		l.Step(tt.name, func(c *fixture.Cluster) { tt.run(drainTest{c}) })
	}
}

// csiDriver runs its node plugin as Longhorn does: on the pod network, and without tolerations.
const csiDriver = `
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: tmpfs.e2e.kith.network}
spec: {attachRequired: false}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: csi}
spec:
  selector: {matchLabels: {app: csi}}
  template:
    metadata: {labels: {app: csi}}
    spec:
      nodeSelector: {kith.network/e2e: worker}
      volumes: [{name: kubelet, hostPath: {path: /var/lib/kubelet}}, {name: log, hostPath: {path: /var/log}}]
      containers:
      - name: plugin
        image: csiplugin:local
        args: [/var/lib/kubelet/plugins_registry/tmpfs.sock, /log/csi.events]
        securityContext: {privileged: true}
        volumeMounts: [{name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}, {name: log, mountPath: /log}]
`

// statefulSetWithVolume runs one pod on either of two nodes, and prefers the first.
const statefulSetWithVolume = `
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, csi: {driver: tmpfs.e2e.kith.network, volumeHandle: data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}, storageClassName: "", volumeName: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 6
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%[1]s, %[2]s]}]}]}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%[1]s]}]}}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers: [{name: db, image: webload:local, args: [serve], volumeMounts: [{name: data, mountPath: /data}]}]
`

const strictBudget = `
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
`

// drainTest is the cluster as one subtest uses it.
type drainTest struct{ *fixture.Cluster }

func (d drainTest) waitForDatabaseOn(node int) {
	d.T.Helper()
	fixture.Eventually(d.T, func() error {
		got, err := d.Kubectl(d.T.Context(), "get", "pod/db-0", "-o", "jsonpath={.spec.nodeName} {.status.phase}{.metadata.deletionTimestamp}")
		if want := d.NodeName(node) + " Running"; got != want {
			return fmt.Errorf("pod db-0: got %q (%v), want %q", got, err, want)
		}
		return nil
	})
}

// moveDatabaseToSecondWorker recreates the pod on the second worker, unless it runs there.
func (d drainTest) moveDatabaseToSecondWorker() {
	d.T.Helper()
	d.MustKubectl("cordon", d.NodeName(1))
	defer d.MustKubectl("uncordon", d.NodeName(1))
	d.KubectlWithTimeout("delete", "pods", "-l", "app=db", "--field-selector=spec.nodeName="+d.NodeName(1))
	d.waitForDatabaseOn(2)
}

// checkNodeState checks a node's migration label, taint and cordon. want has the words "migrated", "tainted" and
// "cordoned" that must apply, in that order.
func (d drainTest) checkNodeState(node int, want string) {
	d.T.Helper()
	got := d.MustKubectl("get", "node", d.NodeName(node), "-o", `go-template={{if index .metadata.labels "kith.network/migrated"}}migrated {{end}}`+
		`{{range .spec.taints}}{{if eq .key "kith.network/migrating"}}tainted {{end}}{{end}}{{if .spec.unschedulable}}cordoned{{end}}`)
	if got = strings.TrimSpace(got); got != want {
		d.T.Errorf("node %s: got %q, want %q", d.NodeName(node), got, want)
	}
}

func (d drainTest) pluginEvents(node int) string {
	d.T.Helper()
	text, err := os.ReadFile(filepath.Join(d.NodeDir(d.NodeName(node)), "log", "csi.events"))
	d.Must(err)
	return strings.Join(strings.Fields(string(text)), " ")
}

func (d drainTest) volumeIsUnmountedFirst() {
	d.waitForDatabaseOn(1)
	d.RunKith(0, "migrate", "--yes", "--image", d.Image, "--node", d.NodeName(1))
	if got, want := d.pluginEvents(1), "start publish unpublish stop"; !strings.HasPrefix(got, want) {
		d.T.Errorf("events of the node plugin: got %q, want %q first", got, want)
	}
	d.checkNodeState(1, "migrated")
	d.waitForDatabaseOn(2)
	d.KubectlWithTimeout("rollout", "status", "daemonset/csi")
}

func (d drainTest) cordonReleasesBudget() {
	node := d.NodeName(2)
	d.moveDatabaseToSecondWorker()
	d.MustApply(strictBudget)
	d.InterruptKith("PodDisruptionBudget allows no eviction", "migrate", "--yes", "--image", d.Image, "--node", node)
	d.checkNodeState(2, "tainted cordoned")

	// Act as Longhorn's controller does, which deletes a node's budget once spec.unschedulable is set. Wait until the
	// resumed command has cordoned the node again.
	d.MustKubectl("uncordon", node)
	ctx, cancel := context.WithCancel(d.T.Context())
	released := make(chan error)
	go func() {
		_, _ = d.Kubectl(ctx, "wait", "node/"+node, "--for=jsonpath={.spec.unschedulable}=true", "--timeout=-1s")
		_, err := d.Kubectl(context.Background(), "delete", "pdb/db") // even after a failure: the budget would block later subtests
		released <- err
	}()
	defer func() { cancel(); d.Must(<-released) }()
	d.RunKith(0, "migrate", "--yes", "--node", node, "--timeout=2m")
	d.checkNodeState(2, "migrated")
	d.waitForDatabaseOn(1)
}

func (d drainTest) foreignCordonIsKept() {
	node := d.NodeName(2)
	d.MustKubectl("cordon", node)
	defer d.MustKubectl("uncordon", node)
	fixture.CheckContains(d.T, d.RunKith(0, "migrate", "rollback", "--yes", "--node", node), "stays cordoned")
	d.checkNodeState(2, "cordoned")
}

// drainWithoutCordonIsResumed starts from an interrupted drain in its earlier stored form: a taint without a value, no
// cordon, no node plugin, and a pod that cannot terminate without the plugin.
func (d drainTest) drainWithoutCordonIsResumed() {
	node := d.NodeName(1)
	d.waitForDatabaseOn(1)
	d.MustKubectl("taint", "node", node, "kith.network/migrating:NoSchedule")
	d.KubectlWithTimeout("delete", "pods", "-l", "app=csi", "--field-selector=spec.nodeName="+node)
	d.MustKubectl("delete", "pod/db-0", "--wait=false")
	before := d.pluginEvents(1)
	d.RunKith(0, "migrate", "--yes", "--node", node)
	if got, want := strings.TrimPrefix(d.pluginEvents(1), before), " start unpublish stop"; !strings.HasPrefix(got, want) {
		d.T.Errorf("events of the node plugin: got %q, want %q first", got, want)
	}
	d.checkNodeState(1, "migrated")
	d.waitForDatabaseOn(2)
}

func (d drainTest) deadNodeIsSkipped() {
	dead, alive := d.NodeName(1), d.NodeName(2)
	d.KubectlWithTimeout("delete", "statefulset/db", "--cascade=foreground")
	d.KubectlWithTimeout("rollout", "status", "daemonset/csi")
	d.Must(d.Disconnect(dead))

	// The Node is still Ready at first, so the command notices the dead node only during the drain.
	const timeout = 3 * time.Minute
	start := time.Now()
	out := d.RunKith(1, "migrate", "rollback", "--yes", "--node", dead, "--timeout="+timeout.String())
	fixture.CheckContains(d.T, out, "unreachable", "kubectl delete node "+dead, "kith migrate rollback")
	if elapsed := time.Since(start); elapsed >= timeout {
		d.T.Fatalf("the command waited %s for a dead node", elapsed)
	}

	fixture.CheckContains(d.T, d.RunKith(1, "migrate", "--yes", "--node", alive), "unreachable", "kubectl delete node "+dead)
	d.checkNodeState(2, "migrated")
	fixture.CheckContains(d.T, d.RunKith(1, "migrate", "rollback", "--yes"), "unreachable", "kubectl delete node "+dead)
	d.checkNodeState(2, "")
	d.checkNodeState(1, "migrated tainted cordoned")

	d.Must(d.Reconnect(dead))
	d.KubectlWithTimeout("wait", "node/"+dead, "--for=condition=Ready")
	d.RunKith(0, "migrate", "rollback", "--yes")
	d.checkNodeState(1, "")
}
