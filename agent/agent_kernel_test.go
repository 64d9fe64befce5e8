//go:build kernel

package agent

import (
	"reflect"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	metadatafake "k8s.io/client-go/metadata/fake"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/task"
)

// TestStartupWiresAllComponents runs the startup steps in an empty network namespace, without starting the tasks. It
// checks that no dependency stays nil, and that task names are unique, because Run merges the tasks into one map.
func TestStartupWiresAllComponents(t *testing.T) {
	a := &agent{environment: newTestAgent().environment}
	a.cfg.StateDir, a.cfg.RunDir = t.TempDir(), t.TempDir()
	a.cfg.Flows.History = true
	a.cfg.WireGuard.Implementation = config.ImplementationUserspace
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		defer a.close()
		mustDo(t, "open the components", a.openComponents("/proc/sys"))
		mustDo(t, "prepare the watches", a.prepareWatches(apiClients{
			typed:    fake.NewClientset(),
			metadata: metadatafake.NewSimpleMetadataClient(runtime.NewScheme()),
			dynamic:  dynamicfake.NewSimpleDynamicClient(runtime.NewScheme()),
		}))
		a.wireComponents()
		a.boot = a.wireBootRules()
	})
	for _, part := range []any{a, a.mesh, &a.mesh.meshDeps, a.policy, &a.policy.policyDeps, a.pods, &a.pods.podDeps} {
		for field, value := range reflect.ValueOf(part).Elem().Fields() {
			if value.Kind() != reflect.Struct && value.IsZero() {
				t.Errorf("%T.%s is not set", part, field.Name)
			}
		}
	}
	seen := map[string]bool{}
	for _, tasks := range []map[string]task.Func{a.tasks(), a.mesh.tasks(), a.policy.tasks(), a.pods.tasks(), a.podRangeTasks()} {
		for name := range tasks {
			if seen[name] {
				t.Errorf("two tasks are named %q", name)
			}
			seen[name] = true
		}
	}
}
