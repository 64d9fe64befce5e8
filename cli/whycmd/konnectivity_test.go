package whycmd

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

func TestTraceFromAPIServerStartsAtKonnectivityAgents(t *testing.T) {
	const agent = `{apiVersion: v1, kind: Pod, metadata: {namespace: kube-system, name: konnectivity-agent-x, labels: {k8s-app: konnectivity-agent},
  ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: konnectivity-agent, uid: u, controller: true}]},
  spec: {nodeName: node-1, containers: [{name: c}]}, status: {phase: Running, podIP: 10.244.1.20}}`
	ofReplicaSet := func(hash string) string {
		return strings.NewReplacer("DaemonSet, name: konnectivity-agent", "ReplicaSet, name: konnectivity-agent-"+hash,
			"agent-x, labels: {", "agent-"+hash+"-x, labels: {pod-template-hash: "+hash+", ").Replace(agent)
	}
	pending := strings.NewReplacer("nodeName: node-1, ", "", "Running, podIP: 10.244.1.20", "Pending").Replace(ofReplicaSet("a"))
	for _, tt := range []struct{ name, pod, allowedNamespace, to, sign, want, suggested string }{
		{"agents", agent, "", "svc/api:80", "✗", "through konnectivity-agent, as this trace assumes", "k8s-app: konnectivity-agent"},
		{"rollout", pending + "\n---\n" + ofReplicaSet("b"), "", "svc/api:80", "✗", "konnectivity-agent-b-x", "k8s-app: konnectivity-agent"},
		{"no agents", "", "", "svc/api:80", "?", "the API server is on no known node", ""},
		{"no endpoints", "", "", "svc/late:80", "✗", "no ready endpoint", ""},
		{"hidden agents", agent, "shop", "svc/api:80", "?", "through Konnectivity: missing RBAC permission", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			server := &objectServer{allowedNamespace: tt.allowedNamespace}
			client := server.client(t)
			for text := range strings.SplitSeq(tt.pod, "---") {
				if text == "" {
					continue
				}
				var pod unstructured.Unstructured
				if err := yaml.Unmarshal([]byte(text), &pod); err != nil {
					t.Fatal(err)
				}
				server.Items = append(server.Items, pod)
			}
			q, err := Parse("api-server", tt.to, "shop")
			if err != nil {
				t.Fatal(err)
			}
			r, err := Run(t.Context(), client, q)
			if got := formatResult(r.Result, err); !strings.HasPrefix(got, tt.sign) || !strings.Contains(got, tt.want) {
				t.Errorf("got\n%s\nwant %s and %q", got, tt.sign, tt.want)
			}
			err = r.Suggest(t.Context())
			if got := r.YAML; !strings.Contains(got, tt.suggested) {
				t.Errorf("got %v and the suggestion\n%s\nwant %q", err, got, tt.suggested)
			}
		})
	}
}
