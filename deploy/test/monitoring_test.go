package deploytest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/engine"
)

const (
	monitoringManifest = "../monitoring/monitoring.yaml"
	monitoringHeader   = "# PodMonitor and alerts for the Prometheus Operator, and a Grafana dashboard. See docs/metrics.md.\n" +
		"# Generated from the chart helm/kith by `make generate`. Do not edit.\n"
)

// monitoringValues returns chart values that enable all monitoring objects, with metrics on address.
func monitoringValues(address string) map[string]any {
	return map[string]any{
		"config":     map[string]any{"metrics": map[string]any{"address": address}},
		"monitoring": map[string]any{"podMonitor": true, "rules": true, "dashboard": true, "labels": map[string]any{}},
	}
}

// TestMonitoringManifestIsTheChartOutput checks that kubectl and kustomize install the same monitoring objects as Helm.
func TestMonitoringManifestIsTheChartOutput(t *testing.T) {
	want := monitoringHeader + joinTemplates(renderRelease(t, defaultNamespace, monitoringValues("0.0.0.0:7951")), "monitoring.yaml")
	checkGeneratedFile(t, monitoringManifest, want)
	if n := len(parseObjects(t, want)); n != 3 {
		t.Errorf("%d objects, want 3", n)
	}
}

// TestManifestsSurviveFluxSubstitution looks for the two sequences that Flux's postBuild step rewrites: ${, which starts
// a variable, and the escape $$. Flux leaves $name alone.
func TestManifestsSurviveFluxSubstitution(t *testing.T) {
	files := renderRelease(t, defaultNamespace, monitoringValues("0.0.0.0:7951"))
	for _, path := range []string{manifestPath, "../flow-export.yaml"} {
		files[path] = readFile(t, path)
	}
	for name, text := range files {
		if found := regexp.MustCompile(`\$[{$].{0,20}`).FindString(text); found != "" {
			t.Errorf("%s: got %q, want no text that Flux substitutes", name, found)
		}
	}
}

// TestMonitoringIsOffByDefault checks that the default manifest needs no Prometheus Operator and exposes no metrics
// port.
func TestMonitoringIsOffByDefault(t *testing.T) {
	text := readFile(t, manifestPath)
	for _, word := range []string{"monitoring.coreos.com", "containerPort"} {
		if strings.Contains(text, word) {
			t.Errorf("the manifest has %s", word)
		}
	}
}

// TestMetricsPortFollowsConfiguredAddress checks that the container port is taken from metrics.address, and that
// enabling the PodMonitor without an address is an error.
func TestMetricsPortFollowsConfiguredAddress(t *testing.T) {
	for address, want := range map[string]string{"0.0.0.0:7951": "{name: metrics, containerPort: 7951}", "[fd00::1]:80": "{name: metrics, containerPort: 80}"} {
		if text := renderManifest(t, monitoringValues(address)); !strings.Contains(text, want) {
			t.Errorf("%s: the DaemonSet lacks %s", address, want)
		}
	}
	chart, values := loadChart(t, defaultNamespace, monitoringValues("off"))
	if _, err := engine.Render(chart, values); err == nil || !strings.Contains(err.Error(), "monitoring.podMonitor needs config.metrics.address") {
		t.Errorf("a PodMonitor without a port: %v", err)
	}
}

// TestAlertRulesPassPromtoolTests uses Prometheus's promtool to check that each alert fires when it should, and not
// before.
func TestAlertRulesPassPromtoolTests(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil && os.Getenv("CI") != "" {
		t.Fatalf("promtool is required in CI: %v", err)
	} else if err != nil {
		t.Skipf("ALERTS ARE NOT TESTED: install promtool, which is in Debian's package prometheus: %v", err)
	}
	alerts, err := filepath.Abs("../helm/kith/files/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"check", "rules", alerts}, {"test", "rules", "testdata/alerts.yaml"}} {
		if out, err := exec.CommandContext(t.Context(), promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
