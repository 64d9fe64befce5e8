//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/reach"
)

// runningApps holds the deployed sample applications and the connections between them.
type runningApps struct {
	*sampleApps
	started      time.Time
	regularPaths []reach.Path // paths that the applications use repeatedly
	// paths used once, keyed by the start of the line in which the CLI reports the path
	oneOffPaths map[string]reach.Path
}

var applicationCount = fixture.Flag(flag.Int, "applications", "KITH_APPLICATIONS", fixture.ScaledCount(1, 5), "applications to suggest policies for; 50 need KITH_E2E_NODES=4")

// TestSuggestedPoliciesAllowOnlyObservedTraffic checks that the policies that `kith policy suggest` generates for
// running applications allow all their traffic and deny everything else.
func TestSuggestedPoliciesAllowOnlyObservedTraffic(t *testing.T) {
	runInParallel(t, mostlyIdle)
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute) // 50 applications can take 15 minutes
	defer cancel()
	count := *applicationCount
	a := startApplications(ctx, t, count)
	for range 4 {
		a.generateTraffic(t)
	}
	suggestion := a.connectOneOffsAndSuggest(ctx, t)
	applyYAML(ctx, t, suggestion)
	others := slices.AppendSeq(a.randomUnusedPaths(min(500, 50*count)), maps.Values(a.oneOffPaths))
	open := slices.Clone(others)
	// Poll, because the nodes enforce the new policies at different times.
	for applied := time.Now(); len(open) > 0 && time.Since(applied) < 2*time.Minute; {
		stopped := a.blockedPaths(open)
		open = slices.DeleteFunc(open, func(w reach.Path) bool { return slices.Contains(stopped, w.String()) })
	}
	for _, w := range open {
		t.Errorf("allowed, although the applications do not use it: %s", w)
	}
	for enforced := time.Now(); time.Since(enforced) < fixture.ShortOrFull(time.Second, time.Minute); {
		a.generateTraffic(t)
	}
	t.Logf("%d applications use %d paths between %d workloads; of %d others, %d are denied", count, len(a.regularPaths), len(a.workloads), len(others), len(others)-len(open))
	if t.Failed() {
		t.Log(suggestion)
	}
}

// startApplications creates the applications' pods, and computes the paths between them.
func startApplications(ctx context.Context, t *testing.T, count int) *runningApps {
	t.Helper()
	a := &runningApps{sampleApps: loadSampleApps(t, count), started: time.Now(), oneOffPaths: map[string]reach.Path{}}
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), append([]string{"delete", "namespace", "--ignore-not-found", "--timeout=600s"}, a.namespaces()...)...); err != nil {
			t.Error(err)
		}
	})
	a.start(ctx, t)
	for _, conn := range a.connections {
		switch {
		case !conn.oneOff:
			a.regularPaths = append(a.regularPaths, a.pathsFor(conn)...)
		// Skip one-off connections to external addresses: one host stands in for all of them, and many workloads also
		// use that host regularly.
		case a.findWorkload(conn.to) != nil:
			a.oneOffPaths[fmt.Sprintf("app-%s → app-%s %s, once: ", conn.from, conn.to, conn.port)] = a.pathsFor(conn)[0]
		}
	}
	return a
}

// generateTraffic connects on every regular path, below the rate at which agents only sample connections.
func (a *runningApps) generateTraffic(t *testing.T) {
	t.Helper()
	for batch := range slices.Chunk(a.regularPaths, 25) {
		for _, w := range reach.Unreachable(batch, time.Minute) {
			t.Errorf("an application got no response: %s", w)
		}
		time.Sleep(250 * time.Millisecond)
	}
}

// connectOneOffsAndSuggest makes the one-off connections, and returns the first output of `kith policy suggest` that
// reports all of them as left out. Traffic from concurrent tests can make an agent skip flow records, so a connection
// is repeated if it is not reported and the command warns of lost records.
func (a *runningApps) connectOneOffsAndSuggest(ctx context.Context, t *testing.T) (suggestion string) {
	t.Helper()
	missing, notes := maps.Clone(a.oneOffPaths), ""
	for attempt := 0; attempt == 0 || attempt < 3 && strings.Contains(notes, "Flow records are incomplete"); attempt++ {
		for _, w := range missing {
			if !reach.IsReachable(w, time.Minute) {
				t.Fatalf("no response without policies: %s", w)
			}
		}
		for range 20 {
			time.Sleep(500 * time.Millisecond)
			suggestion, notes = a.runSuggest(ctx, t)
			maps.DeleteFunc(missing, func(line string, _ reach.Path) bool { return strings.Contains(notes, line+"only one connection") })
			if len(missing) == 0 {
				t.Logf("attempt %d:\n%s", attempt+1, notes)
				return suggestion
			}
		}
	}
	t.Fatalf("one-off connections are not listed: %q\n%s", slices.Sorted(maps.Keys(missing)), notes)
	return ""
}

// randomUnusedPaths returns up to count random paths that no application uses. At least one endpoint of each path has
// regular traffic. A workload that was seen only once gets no suggested policy, so a path between two such workloads
// would stay open.
func (a *runningApps) randomUnusedPaths(count int) (unused []reach.Path) {
	// No stable label distinguishes these workloads, so the suggested policies treat each pair as one.
	alike := strings.NewReplacer("/web-canary", "/web", "/migrate", "/backup")
	endpoints, used, usedPorts := []reach.Pod{a.externalHost}, map[string]bool{}, map[string][]reach.Port{}
	workloadOf := map[string]string{a.externalHost.Name: a.externalHost.Name}
	for _, w := range a.workloads {
		for _, p := range w.pods {
			endpoints = append(endpoints, p)
			workloadOf[p.Name] = alike.Replace(w.String())
		}
	}
	key := func(w reach.Path) string {
		return reach.FormatPath(workloadOf[w.From.Name], workloadOf[w.To.Name], w.Port)
	}
	for _, w := range a.regularPaths {
		used[key(w)] = true
		used[workloadOf[w.From.Name]] = true
		used[workloadOf[w.To.Name]] = true
		usedPorts[workloadOf[w.To.Name]] = append(usedPorts[workloadOf[w.To.Name]], w.Port)
	}
	used[a.externalHost.Name] = false
	random := rand.New(rand.NewPCG(uint64(fixture.Seed()), 2))
	// Limit the tries, because a small number of applications may have fewer than count unused paths.
	for tries := 0; len(unused) < count && tries < 100*count; tries++ {
		w := reach.Path{From: endpoints[1+random.IntN(len(endpoints)-1)], To: endpoints[random.IntN(len(endpoints))]}
		ports := a.serverPorts()
		if at := usedPorts[workloadOf[w.To.Name]]; len(at) > 0 && random.IntN(3) > 0 {
			ports = at // prefer a port that the destination accepts from some other client
		}
		if w.Port = ports[random.IntN(len(ports))]; w.To == a.externalHost {
			w.Port = outsidePort
		}
		if w.From != w.To && !used[key(w)] && (used[workloadOf[w.From.Name]] || used[workloadOf[w.To.Name]]) && !slices.Contains(unused, w) {
			unused = append(unused, w)
		}
	}
	return unused
}

// blockedPaths tries the paths in others together with the regular paths, and returns the paths that get no response.
// It doubles the timeout until all regular paths respond, which shows that the timeout is long enough for any allowed
// path.
func (a *runningApps) blockedPaths(others []reach.Path) (all []string) {
	for limit := 2 * time.Second; limit < 2*time.Minute; limit *= 2 {
		all = reach.Unreachable(slices.Concat(a.regularPaths, others), limit)
		if !slices.ContainsFunc(a.regularPaths, func(w reach.Path) bool { return slices.Contains(all, w.String()) }) {
			break
		}
	}
	return all
}

// runSuggest returns the policies that `kith policy suggest` generates for all applications except the intruder.
// Concurrent tests may cause gaps, which the caller handles.
func (a *runningApps) runSuggest(ctx context.Context, t *testing.T) (policies, stderr string) {
	t.Helper()
	args := slices.DeleteFunc(a.namespaces(), func(ns string) bool { return ns == "app-intruder" })
	cmd := exec.CommandContext(ctx, sharedCluster.CLI.Path, append([]string{"policy", "suggest", basics.RequestTimeout, "--allow-gaps", "--since", time.Since(a.started).String()}, args...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig())
	var notes bytes.Buffer
	cmd.Stderr = &notes
	text, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, notes.String())
	}
	return string(text), notes.String()
}
