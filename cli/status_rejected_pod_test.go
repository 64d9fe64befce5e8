package cli

import (
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestStatusQuotesWhyAgentPodWasRejected(t *testing.T) {
	const (
		webhook     = `Error creating: admission webhook "images.example.com" denied the request: unsigned image`
		quota       = `Error creating: pods "kith-x" is forbidden: exceeded quota: pods, requested: pods=1`
		podSecurity = `Error creating: pods "kith-x" is forbidden: violates PodSecurity "baseline:latest": host namespaces`
	)
	newest := func(message string) *corev1.EventList {
		return &corev1.EventList{Items: []corev1.Event{
			{Message: message, LastTimestamp: metav1.Unix(2000, 0)}, {Message: "an older failure", LastTimestamp: metav1.Unix(1000, 0)},
		}}
	}
	for name, tt := range map[string]struct {
		events *corev1.EventList
		want   string
	}{
		"webhook":          {newest(webhook), webhook},
		"quota":            {newest(quota), quota},
		"Pod Security":     {newest(podSecurity), podSecurity},
		"no Event":         {&corev1.EventList{}, "kubectl describe"},
		"Events forbidden": {nil, "not checked: why nodes have no agent pod (missing RBAC permission: list events"},
	} {
		responses := map[string]any{
			"/apis/apps/v1/namespaces/kith-system/daemonsets/kith": map[string]any{"spec": map[string]any{
				"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}}}},
			"/api/v1/namespaces/kith-system/pods": corev1.PodList{},
			"/api/v1/nodes":                       corev1.NodeList{Items: []corev1.Node{{ObjectMeta: metav1.ObjectMeta{Name: "n1"}}}},
		}
		if tt.events != nil {
			responses["/api/v1/namespaces/kith-system/events"] = tt.events
		}
		code, stdout, stderr := runKith(t, "status", "--kubeconfig", fakeAPIServer(t, http.StatusForbidden, responses))
		if got := stdout + stderr; code != exitNotReady || !strings.Contains(got, tt.want) || strings.Contains(got, "pods/exec") {
			t.Errorf("%s: got exit code %d and\n%s\nwant 1 and %q, without advice about pods/exec", name, code, got, tt.want)
		}
	}
}
