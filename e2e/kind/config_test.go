package kind

import (
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"
)

func TestConfigOverridesPreserveOtherSettings(t *testing.T) {
	const file = `
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: kith
networking:
  podSubnet: 192.168.0.0/16
kubeadmConfigPatches:
- "kind: ClusterConfiguration\n"
`
	tests := []struct {
		name, file string
		add        configOverrides
		want       string
		wantErr    bool
	}{
		{name: "only the name", file: file, add: configOverrides{name: "other"}, want: `
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: other
networking:
  podSubnet: 192.168.0.0/16
kubeadmConfigPatches: ["kind: ClusterConfiguration\n"]
`},
		{name: "everything", file: file, add: configOverrides{"n", "192.0.2.1", []string{"kind: KubeletConfiguration\nfailCgroupV1: false\n"}}, want: `
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: "n"
networking:
  podSubnet: 192.168.0.0/16
  apiServerAddress: 192.0.2.1
kubeadmConfigPatches: ["kind: ClusterConfiguration\n", "kind: KubeletConfiguration\nfailCgroupV1: false\n"]
`},
		{name: "no networking yet", file: "kind: Cluster\n", add: configOverrides{name: "n", apiServerAddress: "192.0.2.1"},
			want: "kind: Cluster\nname: 'n'\nnetworking: {apiServerAddress: 192.0.2.1}\n"},
		{name: "another kind", file: "kind: Pod\n", wantErr: true},
		{name: "not YAML", file: "kind: [\n", wantErr: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, err := applyOverrides([]byte(test.file), test.add)
			if (err != nil) != test.wantErr {
				t.Fatalf("got error %v, want an error: %v", err, test.wantErr)
			}
			if diff := cmp.Diff(decodeYAML(t, []byte(test.want)), decodeYAML(t, got)); diff != "" {
				t.Errorf("configuration (-want +got):\n%s", diff)
			}
		})
	}
}

// TestShippedConfigsHaveStandardLayout checks that the files in deploy/kind disable the default CNI, and have three
// nodes and kind's default pod subnet.
func TestShippedConfigsHaveStandardLayout(t *testing.T) {
	for _, name := range []string{"cluster.yaml", "dual-stack.yaml"} {
		file, err := os.ReadFile("../../deploy/kind/" + name)
		if err != nil {
			t.Fatal(err)
		}
		cluster := decodeYAML(t, file)
		networking, _ := cluster["networking"].(map[string]any)
		if networking["disableDefaultCNI"] != true || networking["podSubnet"] != nil {
			t.Errorf("%s: networking is %v", name, networking)
		}
		var roles []any
		nodes, _ := cluster["nodes"].([]any)
		for _, node := range nodes {
			roles = append(roles, node.(map[string]any)["role"])
		}
		if diff := cmp.Diff([]any{"control-plane", "worker", "worker"}, roles); diff != "" {
			t.Errorf("%s: roles (-want +got):\n%s", name, diff)
		}
	}
}

func decodeYAML(t *testing.T, data []byte) map[string]any {
	t.Helper()
	var value map[string]any
	if err := yaml.Unmarshal(data, &value); err != nil {
		t.Fatal(err)
	}
	return value
}
