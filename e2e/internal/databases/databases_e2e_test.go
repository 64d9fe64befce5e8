//go:build e2e

package databases

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

var (
	cliFlag   = flag.String("cli", "", "absolute path of another binary called kith, which follows the guide")
	stepsFlag = flag.String("steps", "1 1,2 1,2,3", "the guide's steps to follow on each cluster; 3 runs only the step for workloads")
)

// TestSuggestedPoliciesSurviveFailovers stops after each step of the guide. Each case has its own cluster, because a
// later step would otherwise find the earlier failovers in the recording.
func TestSuggestedPoliciesSurviveFailovers(t *testing.T) {
	p := unpackPrograms(t)
	for steps := range strings.FieldsSeq(*stepsFlag) {
		t.Run("steps "+steps, func(t *testing.T) {
			s := scenario{cluster: startCluster(t, p), databases: newDatabases(), dir: t.TempDir()}
			s.mustStep("deploy", func(c *fixture.Cluster) { s.deploy(c, p) })
			s.mustStep("record", s.record)
			for step := range strings.SplitSeq(steps, ",") {
				s.mustStep("step "+step, func(c *fixture.Cluster) { s.writeDuring(c, s.follow(step+".")) })
			}
			s.mustStep("no failover was recorded", s.checkNoFailover)
			s.cluster.Step("check the result", s.follow("Check the result"))
			s.runEvents()
			s.mustStep("undo", s.undo)
		})
	}
}

// scenario is a cluster whose administrator follows the guide.
type scenario struct {
	cluster   *fixture.Cluster
	databases []*database
	dir       string // the administrator's working directory
}

// mustStep runs a subtest that the following ones depend on.
func (s scenario) mustStep(name string, run func(*fixture.Cluster)) {
	if !s.cluster.Step(name, run) {
		s.cluster.T.FailNow()
	}
}

// forEachDatabase runs a subtest for each database, all at once.
func (s scenario) forEachDatabase(c *fixture.Cluster, run func(*database, *fixture.Cluster)) {
	var subtests sync.WaitGroup
	for _, d := range s.databases {
		subtests.Go(func() { c.Step(d.name, func(c *fixture.Cluster) { run(d, c) }) })
	}
	if subtests.Wait(); c.T.Failed() {
		c.T.FailNow()
	}
}

// follow returns a step that runs one section of the guide, with a shorter trial and any further replacements.
func (s scenario) follow(section string, replacements ...string) func(*fixture.Cluster) {
	return func(c *fixture.Cluster) {
		path := strings.Join([]string{filepath.Dir(cmp.Or(*cliFlag, c.CLI.Path)), c.Set.Bin(), os.Getenv("PATH")}, ":")
		term := fixture.NewTerminal(c.T, []string{"PATH=" + path, "KUBECONFIG=" + c.Kubeconfig()}, "env", "-C", s.dir)
		page := fixture.ReadPage(c.T, "docs/policy/default-deny.md").Section(section).WithoutCounts().Replace(replacements...).Replace(
			"192.168.1.8/29", fmt.Sprintf("10.89.%d.8/29", c.Index),
			"suggest shop", "suggest shop postgres redis etcd",
			"ingress.yaml --confirm 5m", "ingress.yaml --confirm 150s", // leaves the guide's 30 seconds to keep both kinds of policy
			"--confirm 5m", "--confirm 1m")
		// Terminal.RunPage would repeat a failed trial, and so hide its failure.
		for _, command := range page.Commands() {
			c.Must(term.Run(c.T.Context(), command))
		}
	}
}

// deploy starts the applications, and a pod of an unrelated namespace on the node that no event disturbs.
func (s scenario) deploy(c *fixture.Cluster, p programs) {
	c.MustApply(fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: stranger, namespace: default, labels: {app: stranger}},
  spec: {nodeName: %s, containers: [{name: main, image: %q, command: [sleep, "86400"]}]}}`, c.NodeName(0), artifacts.BusyboxImage))
	for _, name := range []string{"postgres", "redis", "etcd", "shop"} {
		p.apply(c, name)
	}
	c.KubectlWithTimeout("-n", "postgres", "rollout", "status", "statefulset/postgres")
	c.MustKubectl("-n", "postgres", "scale", "statefulset/standby", "--replicas=1")
	s.forEachDatabase(c, (*database).requireSettled)
	for _, namespace := range []string{"redis", "etcd"} {
		c.MustKubectl("-n", namespace, "patch", "configmap", "state", "-p", `{"data": {"CLUSTER_STATE": "existing"}}`)
	}
}

func (s scenario) record(c *fixture.Cluster) {
	s.follow("Record the traffic")(c)
	c.KubectlWithTimeout("-n", "kube-system", "rollout", "status", "deployment/coredns")
	s.forEachDatabase(c, (*database).commitRows)
	awaitBackup(c)
}

// writeDuring uses the front end while a step of the guide runs. No step may cause an outage.
func (s scenario) writeDuring(c *fixture.Cluster, step func(*fixture.Cluster)) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()
	for _, d := range s.databases {
		writers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(2 * time.Second) {
				if err := d.write(c); err != nil {
					c.T.Error(err)
				}
			}
		})
	}
	step(c)
}

// awaitBackup waits until the CronJob's next run has succeeded.
func awaitBackup(c *fixture.Cluster) {
	lastSuccess := func() string {
		return c.MustKubectl("-n", "shop", "get", "cronjob", "backup", "-o", "jsonpath={.status.lastSuccessfulTime}")
	}
	before := lastSuccess()
	c.Await("a backup succeeds", func() error {
		if lastSuccess() == before {
			return fmt.Errorf("got no success after %q", before)
		}
		return nil
	})
}

// checkNoFailover fails if a busy machine has caused an election. The policies would then pass for the wrong reason.
func (s scenario) checkNoFailover(c *fixture.Cluster) {
	const allowedFlows = "flows top -n postgres --verdict allowed --port "
	c.MustKith(allowedFlows+"5432", fixture.AnyExitCode, "standby")
	c.MustKith(allowedFlows+"8008", fixture.AnyExitCode, "No matching flows found.")
}

func (s scenario) runEvents() {
	event := func(name string, run func(*database, *fixture.Cluster)) {
		s.mustStep(name, func(c *fixture.Cluster) {
			s.forEachDatabase(c, func(d *database, c *fixture.Cluster) {
				run(d, c)
				d.requireSettled(c)
			})
			c.Must(checkUnlistedClient(c, denied))
		})
	}
	event("before any event", func(*database, *fixture.Cluster) {})
	event("switchover", (*database).switchOver)
	event("leader dies with a lagging replica", (*database).killLeader)
	event("member with empty storage", (*database).replaceReplica)
	event("scale-up", (*database).scaleUp)
	s.mustStep("drain", func(c *fixture.Cluster) {
		postgres := s.databases[0]
		c.KubectlWithTimeout("drain", postgres.podField(c, postgres.leader, ".spec.nodeName"), "--ignore-daemonsets", "--delete-emptydir-data")
		s.forEachDatabase(c, (*database).requireSettled)
		c.Must(checkUnlistedClient(c, denied))
		awaitBackup(c)
	})
	s.cluster.Must(s.cluster.CheckNoDisagreement(s.cluster.T.Context(), ""))
}

// undo removes the policies. The unlisted client must then connect, which shows that nothing else blocked it.
func (s scenario) undo(c *fixture.Cluster) {
	var omissions []string // the guide says to omit the files of the steps that were not taken
	for _, file := range []string{"ingress.yaml", "egress.yaml", "workloads.yaml"} {
		if _, err := os.Stat(filepath.Join(s.dir, file)); err != nil {
			omissions = append(omissions, " -f "+file, "")
		}
	}
	s.follow("Undo", omissions...)(c)
	c.Await("the stranger connects", func() error { return checkUnlistedClient(c, connected) })
}

// The results of a connection.
const denied, connected = "nc: timed out", "connected"

// checkUnlistedClient returns an error unless the unlisted client gets the wanted result at each port of each running
// server.
func checkUnlistedClient(c *fixture.Cluster, want string) error {
	const (
		servers = `go-template={{range $pod := .items}}{{range (index .spec.containers 0).ports}}{{$pod.status.podIP}}:{{.containerPort}} {{end}}{{end}}`
		script  = `for to; do echo "$to $(busybox nc -w 3 ${to%:*} ${to#*:} -e /bin/busybox true 2>&1 && echo connected)" & done; wait`
	)
	var addresses []string
	for _, namespace := range []string{"shop", "postgres", "redis", "etcd"} {
		addresses = append(addresses, strings.Fields(c.MustKubectl("-n", namespace, "get", "pods", "-o", servers))...)
	}
	results := c.MustKubectl(append([]string{"exec", "stranger", "--", "sh", "-c", script, "-"}, addresses...)...)
	if got := strings.Count(results, " "+want+"\n"); got != len(addresses) {
		return fmt.Errorf("got these results for the stranger, want %q %d times:\n%s", want, len(addresses), results)
	}
	c.T.Logf("the stranger got %q at %d ports", want, len(addresses))
	return nil
}
