package cli

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/status"
)

func TestStatusNamesInstallationChecksThatItCouldNotMake(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	objects, err := install.Render(install.Settings{})
	must(err)
	var set appsv1.DaemonSet
	isAgents := func(u *unstructured.Unstructured) bool {
		return u.GetKind() == "DaemonSet" && u.GetName() == cluster.DaemonSetName
	}
	must(runtime.DefaultUnstructuredConverter.FromUnstructured(objects[slices.IndexFunc(objects, isAgents)].Object, &set))
	for code, wanted := range map[int][]string{
		http.StatusForbidden: {
			"not checked: whether Kith's admission policies exist (missing RBAC permission: list validatingadmissionpolicies",
			"not checked: whether the agents use the current configuration (missing RBAC permission: get configmaps", "healthy: true",
		},
		http.StatusInternalServerError: {
			"not checked: whether Kith's admission policies exist", "cannot read the API server's ConfigMap kith-system/kith", "healthy: false",
		},
	} {
		config, err := clientcmd.BuildConfigFromFlags("", fakeAPIServer(t, code, nil))
		must(err)
		client, err := cluster.New(config, 0)
		must(err)
		got, all := "", status.Cluster{Healthy: true}
		client.Warn = func(text string) { got += text + "\n" }
		checkInstallation(t.Context(), client, &set, &all)
		got += fmt.Sprintf("%v\nhealthy: %t", all.Problems, all.Healthy)
		for _, want := range wanted {
			if !strings.Contains(got, want) {
				t.Errorf("HTTP status %d: got\n%s\nwant %q", code, got, want)
			}
		}
	}
}
