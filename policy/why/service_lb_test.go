package why

import (
	"maps"
	"testing"
)

func TestSuggestionSelectsAServiceLBPodWithoutTheServicesUID(t *testing.T) {
	want := map[string]string{"svccontroller.k3s.cattle.io/svcname": "api", "svccontroller.k3s.cattle.io/svcnamespace": "shop"}
	snap := dualStackCluster()
	snap.Pods[0].Labels, snap.Pods[1].Labels = maps.Clone(want), map[string]string{"app": "api"}
	snap.Pods[0].Labels["app"] = "svclb-api-1a2b3c4d"
	admitOnly("198.51.100.0/24")(&snap)
	got, err := mustPlan(t, snap, "web", "svc/api").Suggest()
	if err != nil || len(got) != 1 {
		t.Fatalf("got %d suggestions and the error %v, want one", len(got), err)
	}
	if !maps.Equal(got[0].PeerLabels, want) {
		t.Errorf("got the peer's labels %v, want %v", got[0].PeerLabels, want)
	}
}
