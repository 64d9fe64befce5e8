//go:build e2e

package tenants

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// generatedApps are applications that go through each step together, one for each seed.
type generatedApps []*generatedApp

// TestSuggestedPoliciesHoldForGeneratedApplications records random applications through an upgrade, restarts and a
// neighbor's bursts. It then applies what suggest wrote, with only the admin role, and moves and reruns every pod. No
// traffic is paused.
func TestSuggestedPoliciesHoldForGeneratedApplications(t *testing.T) {
	shared.For(t).LoadImage("flows")
	useNewIPs := serveRotatingDNS(t)
	upgrade := runLatestRelease(t)
	var apps generatedApps
	for i := range fixture.ScaledCount(2, 10) {
		a := generateApp(fixture.Seed() + i)
		createNamespace(t, a.namespace)
		a.admin, apps = namespaceUser(t, a.namespace, "admin"), append(apps, a)
		t.Logf("%s: %+v", a.namespace, a.workloads)
	}
	apps.deploy(t, func(*generatedApp) {})
	apps.runTasks(t)
	apps.awaitHistoriesVerified(t)

	apps.withoutFailures(t, "the upgrade", upgrade)
	apps.deploy(t, func(a *generatedApp) { a.version += a.seed % 2 }) // the others keep connections from before the upgrade
	apps.withoutFailures(t, "recording and enforcing", func() {
		restartAgents(t)
		runNeighborBursts(t)
		apps.runTasks(t)
		apps.awaitHistoriesVerified(t)
		fixture.CheckContains(t, kubectl(t, "-n", "neighbor", "get", "traffichistory", "kith", "-o", "jsonpath={.gaps}"), "EventsLost")
		for _, a := range apps {
			a.enforceSuggestion(t)
		}
		useNewIPs()
	})

	apps.deploy(t, func(a *generatedApp) { a.moves++ })
	apps.withoutFailures(t, "a rerun and a restart", func() {
		apps.runTasks(t)
		restartAgents(t)
		useNewIPs()
	})
	apps.checkOnlyIntruderIsDenied(t)
}

// runLatestRelease replaces the agents with those of the latest release, and returns a function that upgrades them.
func runLatestRelease(t *testing.T) (upgrade func()) {
	t.Helper()
	release := artifacts.LatestRelease()
	archive, err := shared.Builder.ReleaseImage(t.Context(), release)
	fixture.Must(t, err)
	fixture.Must(t, shared.LoadImageArchive(t.Context(), archive))
	setImage := func(image string) {
		for _, args := range [][]string{{"set", "image", "daemonset/kith", "*=" + image}, {"rollout", "status", "daemonset/kith", "--timeout=10m"}} {
			_, err := shared.Kubectl(context.Background(), append([]string{"-n", "kith-system"}, args...)...)
			fixture.Must(t, err)
		}
	}
	upgrade = func() { setImage(artifacts.KithImage) }
	t.Cleanup(upgrade)
	setImage(artifacts.KithRepository + ":" + release.Version)
	return upgrade
}

// deploy applies each application after the given change, and waits for its pods.
func (apps generatedApps) deploy(t *testing.T, change func(*generatedApp)) {
	t.Helper()
	for _, a := range apps {
		change(a)
		shared.For(t).MustApply(a.manifest())
	}
	for _, a := range apps {
		a.awaitPods(t)
	}
	apps.awaitRequests(t)
}

func (apps generatedApps) runTasks(t *testing.T) {
	t.Helper()
	for _, a := range apps {
		shared.For(t).MustApply(a.nextRun())
	}
	for _, a := range apps {
		a.awaitPods(t)
	}
}

// awaitRequests waits until every request has succeeded twice more.
func (apps generatedApps) awaitRequests(t *testing.T) (logs []requestLog) {
	t.Helper()
	for _, a := range apps {
		logs = append(logs, a.requests(t))
	}
	for i, a := range apps {
		logs[i] = a.awaitRequests(t, logs[i])
	}
	return logs
}

// withoutFailures checks that no request fails during a step, or right after it.
func (apps generatedApps) withoutFailures(t *testing.T, name string, step func()) {
	t.Helper()
	before, start := apps.awaitRequests(t), time.Now()
	step()
	for i, after := range apps.awaitRequests(t) {
		if failures := slices.DeleteFunc(after.failures, func(f string) bool { return slices.Contains(before[i].failures, f) }); len(failures) > 0 {
			t.Errorf("%s: requests failed during %s:\n%s", apps[i].namespace, name, strings.Join(failures, "\n"))
		}
	}
	t.Logf("%s took %s", name, time.Since(start).Round(time.Second))
}

func (apps generatedApps) awaitHistoriesVerified(t *testing.T) {
	t.Helper()
	now := time.Now()
	for _, a := range apps {
		a.admin.awaitHistoryVerified(t, now)
	}
}

// runNeighborBursts has a pod on each node open 5,000 connections, and then exceed its namespace's limit of records.
func runNeighborBursts(t *testing.T) {
	t.Helper()
	createNamespace(t, "neighbor")
	target := netip.AddrPortFrom(shared.OutsideAddresses()[0], externalEchoPort)
	for node := range 2 {
		name := fmt.Sprint("burst-", node)
		shared.For(t).MustApply(fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: neighbor}, spec: {restartPolicy: Never, %s}}",
			name, podSpec(node, "", "burst="+target.String())))
		kubectl(t, "-n", "neighbor", "wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/"+name, fmt.Sprint("--timeout=", fixture.WaitTimeout))
	}
}

// enforceSuggestion applies the suggested policies and a default deny. Neither command may need --allow-gaps.
func (a *generatedApp) enforceSuggestion(t *testing.T) {
	t.Helper()
	nodeCIDR := netip.PrefixFrom(shared.OutsideAddresses()[0], 24).Masked()
	cli, dir := a.admin.cli(t), t.TempDir()
	notes := new(strings.Builder)
	cmd := cli.KithCommand("policy", "suggest", a.namespace, "--node-cidr", nodeCIDR.String())
	cmd.Stderr = notes
	suggested, err := cmd.Output()
	if err != nil {
		t.Errorf("%s: suggest: %v\n%s", a.namespace, err, kubectl(t, "-n", a.namespace, "get", "traffichistory", "kith", "-o", "json"))
	}
	t.Logf("%s:\n%s%s", a.namespace, notes, suggested)
	deny := "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: default-deny, namespace: " + a.namespace + "}, spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}"
	fixture.Must(t, os.WriteFile(filepath.Join(dir, "allow.yaml"), suggested, 0o600))
	fixture.Must(t, os.WriteFile(filepath.Join(dir, "deny.yaml"), []byte("---\n"+deny), 0o600))
	if out, code := cli.TryKith("policy", "dry-run", "-f", dir); code != 0 {
		t.Errorf("%s: dry-run exited with %d:\n%s", a.namespace, code, out)
	}
	_, err = a.admin.kubectl(t, "apply", "-f", dir)
	fixture.Must(t, err)
}

// checkOnlyIntruderIsDenied lets a pod of another namespace call every database. Each history must show that denial and
// no other, although all pods have restarted. The intruder's history must show the denials too.
func (apps generatedApps) checkOnlyIntruderIsDenied(t *testing.T) {
	t.Helper()
	var roles []string
	for _, a := range apps {
		roles = append(roles, fmt.Sprintf("call=db-0.db.%s:%d", a.namespace, a.workloads[0].port))
	}
	createNamespace(t, "intruder")
	intruder := namespaceUser(t, "intruder", "view")
	shared.For(t).MustApply(fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: api, namespace: intruder, labels: {app: api}}, spec: {%s}}", podSpec(0, "", roles...)))
	for _, a := range apps {
		intruder.awaitTop(t, nil, a.namespace+"/StatefulSet/db")
		out := a.admin.awaitTop(t, nil, "intruder/Pod/api")
		if strings.Count(out, "denied at") != 1 {
			t.Errorf("%s: got more denials than the intruder's:\n%s", a.namespace, out)
		}
	}
	if log := kubectl(t, "-n", "intruder", "logs", "api"); strings.Contains(log, "ok ") {
		t.Errorf("the intruder connected:\n%s", log)
	}
}
