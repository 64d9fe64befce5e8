package testcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/kithtest"
)

// sampleReport returns a report with a result of every outcome.
func sampleReport() connectivity.Report {
	failures := make([]connectivity.Failure, 0, 6)
	for _, to := range []string{"n2", "n3", "n4", "n5", "n6", "n7"} {
		failures = append(failures, connectivity.Failure{From: "n1", To: to, Address: "10.244.1.5:8080", Observed: "timed out after 10s"})
	}
	return connectivity.Report{Nodes: []string{"n1", "n2"}, Started: time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), Duration: 12345 * time.Millisecond, Results: []connectivity.Result{
		{Check: "start", Title: "pods start on each node", Outcome: connectivity.Passed, Summary: "2 nodes"},
		{Check: "pods", Title: "pod → pod over TCP", Outcome: connectivity.Failed, Summary: "6 of 9 connections failed", Failures: failures,
			Explanation: "n1: ClusterNetworkPolicy closed denies it", NextCommand: "kith status --matrix"},
		{Check: "outside", Title: "pod → external, 192.0.2.1:443", Outcome: connectivity.Failed, Summary: "1 of 2 connections failed",
			Failures: []connectivity.Failure{{From: "n1", To: "192.0.2.1:443", Address: "192.0.2.1:443", Observed: "connection refused"}}},
		{Check: "pods", Title: "pod → pod over IPv6", Outcome: connectivity.NotRun, Summary: "pods have no IPv6 addresses"},
		{Check: "throughput", Title: "throughput of one connection", Outcome: connectivity.Measured, Summary: "n1 → n2: 900 Mbit/s"},
	}}
}

// TestReportFormatsMatchGolden checks the table, JSON and JUnit output.
func TestReportFormatsMatchGolden(t *testing.T) {
	for _, form := range []string{"table", "json", "junit"} {
		var out strings.Builder
		if form == "table" {
			for _, r := range sampleReport().Results {
				PrintResult(&out, r)
			}
		}
		if err := WriteReport(&out, output.Format(form), sampleReport()); err != nil {
			t.Fatal(err)
		}
		kithtest.Golden(t, "testdata/"+form+".txt", out.String())
	}
}
