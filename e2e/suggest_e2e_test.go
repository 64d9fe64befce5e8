//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"context"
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
	"github.com/kithnet/kith/e2e/reach"
)

// runningApps holds the deployed sample applications and the connections between them.
type applications struct {
	*staged
	started time.Time
	used    []reach.Way          // paths that the applications use repeatedly
	odd     map[string]reach.Way // paths used once, by the line with which the CLI lists them
}

// TestSuggestedPoliciesAllowOnlyObservedTraffic checks that the policies that `kith policy suggest` generates for
// running applications allow all their traffic and deny everything else. KITH_APPLICATIONS sets the number of
// applications.
func TestSuggest(t *testing.T) {
	besideConformance(t, waits)
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute) // 50 applications can take 15 minutes
	defer cancel()
	count := stagedNumber(t, cmp.Or(os.Getenv("KITH_APPLICATIONS"), soak("1", "5")))
	a := startApplications(ctx, t, count)
	for range 4 {
		a.use(t)
	}
	suggestion := a.connectOnce(ctx, t)
	tiersApply(ctx, t, suggestion)
	others := slices.AppendSeq(a.others(min(500, 50*count)), maps.Values(a.odd))
	open := slices.Clone(others)
	// nodes apply the policies one by one
	for applied := time.Now(); len(open) > 0 && time.Since(applied) < 2*time.Minute; {
		stopped := a.stopped(open)
		open = slices.DeleteFunc(open, func(w reach.Way) bool { return slices.Contains(stopped, w.String()) })
	}
	for _, w := range open {
		t.Errorf("allowed, although the applications do not use it: %s", w)
	}
	for enforced := time.Now(); time.Since(enforced) < soak(time.Second, time.Minute); {
		a.use(t)
	}
	t.Logf("%d applications use %d paths between %d workloads; of %d others, %d are denied", count, len(a.used), len(a.workloads), len(others), len(others)-len(open))
	if t.Failed() {
		t.Log(suggestion)
	}
}

// startApplications creates the applications' pods, and computes the paths between them.
func startApplications(ctx context.Context, t *testing.T, count int) *applications {
	t.Helper()
	a := &applications{staged: stageApplications(t, count), started: time.Now(), odd: map[string]reach.Way{}}
	t.Cleanup(func() {
		if _, err := shared.Kubectl(context.Background(), append([]string{"delete", "namespace", "--ignore-not-found", "--timeout=600s"}, a.spaces()...)...); err != nil {
			t.Error(err)
		}
	})
	a.start(ctx, t)
	for _, ask := range a.asks {
		switch {
		case !ask.odd:
			a.used = append(a.used, a.ways(ask)...)
		case a.workload(ask.to) != nil: // skip the single external host, which many workloads also use regularly
			a.odd[fmt.Sprintf("app-%s → app-%s %s, once: ", ask.from, ask.to, ask.at)] = a.ways(ask)[0]
		}
	}
	return a
}

// generateTraffic connects on every regular path, slowly enough for the agents to record everything: an agent that
// receives more than 100 new connections at once records none for the next 200 ms.
func (a *applications) use(t *testing.T) {
	t.Helper()
	for batch := range slices.Chunk(a.used, 25) {
		for _, w := range reach.Stopped(batch, time.Minute) {
			t.Errorf("an application got no response: %s", w)
		}
		time.Sleep(250 * time.Millisecond)
	}
}

// connectOnce makes the one-off connections and returns the first suggestion that lists them all as excluded. Other
// tests on the cluster can still make an agent sample, so a connection is repeated if it has no record and the command
// reports lost records.
func (a *applications) connectOnce(ctx context.Context, t *testing.T) (suggestion string) {
	t.Helper()
	missing, notes := maps.Clone(a.odd), ""
	for attempt := 0; attempt == 0 || attempt < 3 && strings.Contains(notes, "flow records"); attempt++ {
		for _, w := range missing {
			if !reach.Once(w, time.Minute) {
				t.Fatalf("no response without policies: %s", w)
			}
		}
		for range 20 {
			time.Sleep(500 * time.Millisecond)
			suggestion, notes = a.suggest(ctx, t)
			maps.DeleteFunc(missing, func(line string, _ reach.Way) bool { return strings.Contains(notes, line+"only one connection") })
			if len(missing) == 0 {
				t.Logf("attempt %d:\n%s", attempt+1, notes)
				return suggestion
			}
		}
	}
	t.Fatalf("one-off connections are not listed: %q\n%s", slices.Sorted(maps.Keys(missing)), notes)
	return ""
}

// randomUnusedPaths returns up to count random paths that no application uses. At least one endpoint of each has
// policies, because nothing is suggested for a workload that was seen only once.
func (a *applications) others(count int) (some []reach.Way) {
	// no stable label distinguishes these workloads
	alike := strings.NewReplacer("/web-canary", "/web", "/migrate", "/backup")
	parties, used, asked := []reach.Pod{a.outside}, map[string]bool{}, map[string][]reach.Port{}
	of := map[string]string{a.outside.Name: a.outside.Name}
	for _, w := range a.workloads {
		for _, p := range w.pods {
			parties = append(parties, p)
			of[p.Name] = alike.Replace(w.String())
		}
	}
	key := func(w reach.Way) string { return reach.Connection(of[w.From.Name], of[w.To.Name], w.At) }
	for _, w := range a.used {
		used[key(w)], used[of[w.From.Name]], used[of[w.To.Name]] = true, true, true
		asked[of[w.To.Name]] = append(asked[of[w.To.Name]], w.At)
	}
	used[a.outside.Name] = false
	random := rand.New(rand.NewPCG(1, 2))
	// a few applications may have fewer than count paths
	for tries := 0; len(some) < count && tries < 100*count; tries++ {
		w := reach.Way{From: parties[1+random.IntN(len(parties)-1)], To: parties[random.IntN(len(parties))]}
		ports := a.ports()
		if at := asked[of[w.To.Name]]; len(at) > 0 && random.IntN(3) > 0 {
			ports = at // a port that a rule allows, but from another client
		}
		if w.At = ports[random.IntN(len(ports))]; w.To == a.outside {
			w.At = outsidePort
		}
		if w.From != w.To && !used[key(w)] && (used[of[w.From.Name]] || used[of[w.To.Name]]) && !slices.Contains(some, w) {
			some = append(some, w)
		}
	}
	return some
}

// blockedPaths tries the given paths together with the regular ones, and returns those without a response. It doubles
// the timeout until all regular paths respond, so that any other open path would have responded too.
func (a *applications) stopped(others []reach.Way) (all []string) {
	for limit := 2 * time.Second; limit < 2*time.Minute; limit *= 2 {
		all = reach.Stopped(slices.Concat(a.used, others), limit)
		if !slices.ContainsFunc(a.used, func(w reach.Way) bool { return slices.Contains(all, w.String()) }) {
			break
		}
	}
	return all
}

// runSuggest returns the policies that `kith policy suggest` generates for all applications except the intruder.
func (a *applications) suggest(ctx context.Context, t *testing.T) (policies, stderr string) {
	t.Helper()
	args := slices.DeleteFunc(a.spaces(), func(space string) bool { return space == "app-intruder" })
	cmd := exec.CommandContext(ctx, kithProgram(ctx, t), append([]string{"policy", "suggest", basics.RequestTimeout, "--since", time.Since(a.started).String()}, args...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+shared.Kubeconfig())
	var notes bytes.Buffer
	cmd.Stderr = &notes
	text, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, notes.String())
	}
	return string(text), notes.String()
}
