//go:build e2e

package features

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The ports of a stand-in for a database. Only dataPort is recorded before the first step.
const dataPort, electionPort, undeclaredPort = "5432", "8008", "9000"

// memberManifest is a StatefulSet of one member. Its argument is the name.
const memberManifest = `---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: %[1]s, namespace: store}
spec:
  serviceName: members
  selector: {matchLabels: {app: db, pool: %[1]s}}
  template:
    metadata: {labels: {app: db, pool: %[1]s}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: ` + artifacts.BusyboxImage + `
        command: [sh, -ec, 'httpd -p ` + undeclaredPort + `; httpd -p ` + electionPort + `; exec httpd -f -p ` + dataPort + `']
        ports: [{containerPort: ` + dataPort + `}, {containerPort: ` + electionPort + `}]
`

// clientManifest is a namespace with one idle pod. Its argument is the name of both.
const clientManifest = `---
{apiVersion: v1, kind: Namespace, metadata: {name: %[1]s}}
---
{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, namespace: %[1]s, labels: {app: %[1]s}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: "` + artifacts.BusyboxImage + `", command: [sleep, "86400"]}]}}
`

// dial is a TCP connection from a pod, given as NAMESPACE/NAME, to a member of the database.
type dial struct{ from, member, port string }

// checkDefaultDenySteps takes the three steps of the guide to a default deny, and then fails a database over. The
// stage databases follows the guide itself, with real programs.
func checkDefaultDenySteps(c *fixture.Cluster) {
	const client, unlistedClient, primary, standby = "front/front", "stranger/stranger", "primary-0", "standby-0"
	since := time.Now().UTC().Format(time.RFC3339)
	c.MustKubectl("create", "namespace", "store")
	defer c.MustKubectl("delete", "namespace", "--wait=false", "store", "front", "stranger")
	c.MustApply(fmt.Sprintf(memberManifest, "primary") + fmt.Sprintf(memberManifest, "standby") +
		fmt.Sprintf(clientManifest, "front") + fmt.Sprintf(clientManifest, "stranger"))
	for _, namespace := range []string{"front", "stranger"} {
		c.KubectlWithTimeout("-n", namespace, "wait", "--for=condition=Ready", "pod", "--all")
	}
	setLeader := func(leader, replica string) {
		c.MustKubectl("-n", "store", "label", "--overwrite", "pod", leader, "role=master")
		c.MustKubectl("-n", "store", "label", "--overwrite", "pod", replica, "role=replica")
	}
	awaitMembers(c)
	setLeader(primary, standby)
	recorded := []dial{{client, primary, dataPort}, {"store/" + standby, primary, dataPort}}
	for range 3 {
		c.Await("the recorded connections succeed", func() error { return checkDials(c, connected, recorded...) })
	}

	unwanted := []dial{{unlistedClient, primary, dataPort}, {unlistedClient, standby, electionPort}, {client, primary, electionPort}}
	step := func(args, wantedPolicy string) {
		// A busy node may lose records. The dials below fail if a needed one is among them.
		policies := c.MustKith("policy suggest store front --source agents --allow-gaps --since-time "+since+" "+args, 0, "name: "+wantedPolicy)
		c.MustKith("policy apply --confirm 20s --yes-if-quiet -f "+fixture.WriteTempFile(c.T, policies), 0, "Policies kept on all nodes.")
		c.Must(checkDials(c, connected, recorded...))
		c.Must(checkDials(c, timedOut, unwanted...))
	}
	step("--by namespace --ingress", "namespace-ingress")
	step("--by namespace --egress", "namespace-egress")
	c.Must(checkDials(c, connected, dial{"store/" + primary, standby, undeclaredPort}))
	unwanted = append(unwanted, dial{"store/" + standby, primary, undeclaredPort})
	step("", "namespace-ingress")

	// The new pod has no role yet, and must be able to ask the standby for the leader.
	c.KubectlWithTimeout("-n", "store", "delete", "pod", primary)
	awaitMembers(c)
	election := []dial{{"store/" + primary, standby, electionPort}, {"store/" + standby, primary, electionPort}}
	c.Await("the members reach each other", func() error { return checkDials(c, connected, election...) })
	setLeader(standby, primary)
	c.MustKith("status --wait", 0)
	c.Must(checkDials(c, connected, append(election, dial{client, standby, dataPort}, dial{"store/" + primary, standby, dataPort})...))
	c.Must(checkDials(c, timedOut, append(unwanted, dial{client, standby, electionPort})...))
}

func awaitMembers(c *fixture.Cluster) {
	c.AwaitKubectlOutput("-n store get pods -o jsonpath={.items[*].status.containerStatuses[0].ready}", "true true")
}

// The results of a dial, as checkDials prints them in the pod.
const connected, timedOut = "connected", "nc: timed out"

// checkDials makes the connections at once, and returns an error unless each has the wanted result.
func checkDials(c *fixture.Cluster, want string, dials ...dial) error {
	const script = `busybox nc -w $0 $1 $2 -e /bin/busybox true 2>&1 && echo connected; true`
	seconds := "30" // allows for a busy machine
	if want == timedOut {
		seconds = "2"
	}
	failures := make([]error, len(dials))
	var dialers sync.WaitGroup
	for i, d := range dials {
		ip := c.MustKubectl("-n", "store", "get", "pod", d.member, "-o", "jsonpath={.status.podIP}")
		namespace, pod, _ := strings.Cut(d.from, "/")
		dialers.Go(func() {
			got, err := c.Kubectl(c.T.Context(), "-n", namespace, "exec", pod, "--", "sh", "-c", script, seconds, ip, d.port)
			if strings.TrimSpace(got) != want {
				failures[i] = fmt.Errorf("%s to %s:%s: got %q (%v), want %q", d.from, d.member, d.port, got, err, want)
			}
		})
	}
	dialers.Wait()
	return errors.Join(failures...)
}
