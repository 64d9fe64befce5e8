package install

import "testing"

func TestReleaseReplacesDefaultImagesButNotMirrors(t *testing.T) {
	const release = "ghcr.io/kithnet/kith:v0.4.0@sha256:00"
	for _, tt := range []struct {
		installed, release string
		want               bool
	}{
		{"ghcr.io/kithnet/kith:v0.3.0", release, true},
		{"docker.io/kithnet/kith:v0.2.0", release, true},
		{"mirror.example.com/kithnet/kith:v0.2.0", release, false},
		{"docker.io/kithnet/kith:v0.2.0", "registry.example.com/team/kith:v0.4.0", false},
		{"registry.example.com/team/kith:v0.3.0", "registry.example.com/team/kith:v0.4.0", true},
		{"docker.io/kithnet/kith:v0.2.0", "", false},
	} {
		if got := UpgradesTo(tt.installed, tt.release); got != tt.want {
			t.Errorf("UpgradesTo(%q, %q): got %t, want %t", tt.installed, tt.release, got, tt.want)
		}
	}
}
