//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestAgentMetricsReportHealthyCluster checks that each agent's metrics report that the agent is ready, a handshake
// with every peer, and the usage of pod IPs and of the conntrack table.
//
//kith:ci
func TestAgentMetricsReportHealthyCluster(t *testing.T) {
	runInParallel(t, mostlyIdle)
	for _, n := range sharedCluster.Members {
		want := []string{
			"\nkith_ready 1\n", fmt.Sprintf("\nkith_members{state=\"alive\"} %d\n", len(sharedCluster.Members)), "\nkith_peers_silent 0\n",
			"\nkith_pod_addresses_used{family=", "\nkith_conntrack_entries_limit ", "\nkith_guard_dropped_packets_total{cause=\"leaves-in-clear\"} ",
			"\nkith_cni_operation_duration_seconds_count{", "\nkith_apply_duration_seconds_count ",
		}
		for _, other := range sharedCluster.Members {
			if other.Name != n.Name {
				want = append(want, fmt.Sprintf("\nkith_peer_last_handshake_timestamp_seconds{peer=%q} ", other.Name))
			}
		}
		missing := want
		for end := time.Now().Add(time.Minute); time.Now().Before(end) && len(missing) > 0; time.Sleep(time.Second) {
			got, err := sharedCluster.ExecOutput(n.Name, "curl", "-sS", "-m", "10", "http://127.0.0.1:7949/metrics")
			if err != nil {
				t.Fatal(err)
			}
			missing = nil
			for _, line := range want {
				if !strings.Contains(got, line) {
					missing = append(missing, line)
				}
			}
		}
		if len(missing) > 0 {
			t.Errorf("%s: the metrics lack %q", n.Name, missing)
		}
	}
}

// TestNoAlertFiresOnHealthyCluster checks that Debian's Prometheus scrapes an agent and evaluates all of the chart's
// alert rules, and that none of them fires.
func TestNoAlertFiresOnHealthyCluster(t *testing.T) {
	fixture.SkipUnlessFull(t, "repeats the chart's alert tests with a real agent")
	runInParallel(t, mostlyIdle)
	prometheus := fixture.StartPrometheus(t, sharedCluster.RepoRoot, sharedCluster.Members[0].Name)
	var scraped struct {
		Data struct {
			ActiveTargets []struct{ Health, LastError string }
		}
	}
	var rules struct {
		Data struct {
			Groups []struct {
				Rules []struct{ Name, Health, State, LastError string }
			}
		}
	}
	for end := time.Now().Add(waitTimeout); ; time.Sleep(500 * time.Millisecond) {
		err := prometheus.Get("targets", &scraped)
		if err == nil {
			err = prometheus.Get("rules", &rules)
		}
		pending := len(scraped.Data.ActiveTargets) == 0 || scraped.Data.ActiveTargets[0].Health != "up" || len(rules.Data.Groups) == 0
		for _, g := range rules.Data.Groups {
			for _, r := range g.Rules {
				pending = pending || r.Health != "ok"
				if r.State == "firing" {
					t.Errorf("alert %s fires on a healthy cluster", r.Name)
				}
			}
		}
		if err == nil && !pending {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%v: scraped %+v, rules %+v", err, scraped, rules)
		}
	}
}
