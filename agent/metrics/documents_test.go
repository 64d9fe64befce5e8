package metrics

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/compile"
)

const alertsFile = "../../deploy/helm/kith/files/alerts.yaml"

func readFile(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// labelsByMetric returns the label names of every exported metric.
func labelsByMetric(t *testing.T) map[string][]string {
	t.Helper()
	all := map[string][]string{}
	text := scrape(t, populatedMetrics())
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (\S+) `).FindAllStringSubmatch(text, -1) {
		labels := map[string]bool{}
		for _, series := range regexp.MustCompile(`(?m)^`+m[1]+`(?:_bucket|_sum)?\{(.*)\} `).FindAllStringSubmatch(text, -1) {
			for _, label := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(series[1], -1) {
				labels[label[1]] = label[1] != "le"
			}
		}
		maps.DeleteFunc(labels, func(_ string, ours bool) bool { return !ours })
		all[m[1]] = slices.Sorted(maps.Keys(labels))
	}
	// Add this metric by hand. The scrape helper filters it out, because its Go version label varies.
	all["kith_build_info"] = []string{"go_version", "version"}
	if len(all) < 30 {
		t.Fatalf("only %d metrics found", len(all))
	}
	return all
}

// TestMetricsAreDocumented checks that docs/metrics.md lists exactly the exported metrics and their labels, and
// explains every drop cause.
func TestMetricsAreDocumented(t *testing.T) {
	page := readFile(t, "../../docs/metrics.md")
	documented := map[string][]string{}
	for _, m := range regexp.MustCompile("(?m)^\\| `(kith_\\w+)` \\| ([^|]*)\\|").FindAllStringSubmatch(page, -1) {
		var labels []string
		for _, label := range regexp.MustCompile("`(\\w+)`").FindAllStringSubmatch(m[2], -1) {
			labels = append(labels, label[1])
		}
		slices.Sort(labels)
		documented[m[1]] = labels
	}
	if diff := cmp.Diff(labelsByMetric(t), documented); diff != "" {
		t.Errorf("docs/metrics.md (-served +documented):\n%s", diff)
	}
	for _, cause := range compile.DropCauses() {
		if !strings.Contains(page, "\n| `"+string(cause)+"` |") {
			t.Errorf("docs/metrics.md does not explain %s", cause)
		}
	}
}

func TestAlertsAndDashboardUseOnlyExportedMetrics(t *testing.T) {
	all := labelsByMetric(t)
	for _, file := range []string{alertsFile, "../../deploy/helm/kith/files/dashboard.json"} {
		names := regexp.MustCompile(`\bkith_\w+`).FindAllString(readFile(t, file), -1)
		for _, name := range names {
			_, ok := all[name]
			_, ofHistogram := all[regexp.MustCompile(`_(bucket|count|sum)$`).ReplaceAllString(name, "")]
			if !ok && !ofHistogram {
				t.Errorf("%s names %s, which is not a metric", file, name)
			}
		}
		if len(names) < 10 {
			t.Errorf("%s: only %d metrics found", file, len(names))
		}
	}
}

// TestEveryAlertHasSummaryDescriptionAndRunbook checks that each alert links to its own section of docs/metrics.md.
func TestEveryAlertHasSummaryDescriptionAndRunbook(t *testing.T) {
	page, rules := readFile(t, "../../docs/metrics.md"), strings.Split(readFile(t, alertsFile), "- alert: ")[1:]
	for _, rule := range rules {
		name, text, _ := strings.Cut(rule, "\n")
		for _, want := range []string{"\n          summary: ", "\n          description: ", "blob/main/docs/metrics.md#" + strings.ToLower(name) + "\n"} {
			if !strings.Contains(text, want) {
				t.Errorf("%s lacks %q", name, strings.TrimSpace(want))
			}
		}
		if !strings.Contains(page, "\n### "+name+"\n\n") {
			t.Errorf("docs/metrics.md does not say what to do about %s", name)
		}
	}
	if n := strings.Count(page, "\n### Kith"); n != len(rules) || n < 10 {
		t.Errorf("%d alerts, and docs/metrics.md has %d", len(rules), n)
	}
}

func TestErrorOfAnyCodeMatchesAnAlert(t *testing.T) {
	got := scrape(t, New(testOptions(func() agentapi.Report {
		return agentapi.Report{Diagnostics: []agentapi.Problem{{Code: "AnyCode", Severity: agentapi.SeverityError}}}
	})))
	if want := `kith_diagnostics{code="AnyCode",severity="error"} 1`; !strings.Contains(got, want) {
		t.Errorf("got\n%s\nwant the series %s", got, want)
	}
	if want := `expr: kith_diagnostics{severity="error"} > 0`; !strings.Contains(readFile(t, alertsFile), want+"\n") {
		t.Errorf("the alerts lack %s", want)
	}
}

// TestRejectedKeyAlertExcludesStaleAdvertisements checks that the alert on rejected claims (signed key advertisements)
// excludes the causes that only mean "out of date", because those also occur without an attacker.
func TestRejectedKeyAlertExcludesStaleAdvertisements(t *testing.T) {
	var stale []string
	for _, cause := range claim.Causes() {
		if cause.Stale() {
			stale = append(stale, string(cause))
		}
	}
	if want := `kith_claims_rejected_total{cause!~"` + strings.Join(stale, "|") + `"}`; !strings.Contains(readFile(t, alertsFile), want) {
		t.Errorf("the alerts lack %s", want)
	}
}
