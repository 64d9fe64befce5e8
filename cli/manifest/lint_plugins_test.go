package manifest

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

func TestOnlyAScheduledDaemonSetShowsTheClustersPlugin(t *testing.T) {
	for scheduled, want := range map[string]lint.Plugins{"0": 0, "3": lint.Cilium} {
		text := `{"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"namespace": "kube-system", "name": "cilium"},
			"spec": {"template": {"spec": {"hostNetwork": true, "containers": [{"name": "c"}]}}}, "status": {"desiredNumberScheduled": ` + scheduled + `}}`
		found, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(text), Live: true, Lint: true})
		if err != nil {
			t.Fatal(err)
		}
		if got := found.Lint.PluginEvidence; got.InstalledPlugins != want || !got.HasSystemDaemonSets {
			t.Errorf("with %s pods, got %+v, want the plugins %d and HasSystemDaemonSets", scheduled, got, want)
		}
	}
}
