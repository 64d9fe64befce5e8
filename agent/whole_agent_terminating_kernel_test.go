//go:build kernel

package agent

import (
	"os/exec"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
)

func TestKernelTableKeepsTerminatingNamespaceIsolated(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) {
		deny := func() *unstructured.Unstructured {
			return &unstructured.Unstructured{Object: map[string]any{
				"metadata": map[string]any{"namespace": "shop", "name": "deny"},
				"spec":     map[string]any{"podSelector": map[string]any{}, "policyTypes": []any{"Egress"}},
			}}
		}
		l.api.write(watch.Added, "networkpolicies", deny())
		ip := l.add(l.newSandbox("api"))[0].String()
		l.stopAgent()
		l.stopAgent = func() {}
		l.api.write(watch.Modified, "namespaces", &unstructured.Unstructured{Object: map[string]any{
			"metadata": map[string]any{"name": "shop", "deletionTimestamp": "2027-01-01T00:00:00Z"},
		}})
		l.api.write(watch.Deleted, "networkpolicies", deny())
		for range 2 {
			l.restartAgent()
			for name, want := range map[string]bool{"egress4": true, "untracked4": true, "ingress4": false} {
				out, err := exec.Command("nft", "list", "map", "inet", "kith", name).Output()
				mustDo(l, "list "+name, err)
				if got := strings.Contains(string(out), ip); got != want {
					l.Errorf("%s: got an element for the pod: %t, want %t", name, got, want)
				}
			}
		}
	})
}
