package render

import (
	"slices"
	"strings"
	"testing"
)

func TestBuiltInAPIsAreTheStableKinds(t *testing.T) {
	apis := BuiltInAPIs()
	for api, want := range map[string]bool{
		"v1/Service": true, "networking.k8s.io/v1/Ingress": true, "networking.k8s.io/v1/NetworkPolicy": true,
		"autoscaling/v2/HorizontalPodAutoscaler": true, "apiregistration.k8s.io/v1/APIService": true,
		"networking.k8s.io/v1beta1/Ingress": false, "batch/v1beta1/CronJob": false, "v1/PodList": false, "apps/v1/WatchEvent": false,
	} {
		if got := slices.Contains(apis, api); got != want {
			t.Errorf("%s: got %t, want %t", api, got, want)
		}
	}
}

func TestFluxReleaseNameFollowsHelmController(t *testing.T) {
	long := strings.Repeat("a", MaxReleaseName)
	for _, tt := range []struct{ releaseName, target, name, want string }{
		{"", "", "api", "api"},
		{"", "shop", "api", "shop-api"},
		{"store", "shop", "api", "store"},
		{"", "", long, long},
		{"", "b", long, "b-" + long[:38] + "-cfad159901e7"},
	} {
		if got := FluxReleaseName(tt.releaseName, tt.target, tt.name); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}
