package upgrade

import (
	"strings"
	"testing"
)

func TestOnlyOldestAndLatestReleaseGetAllInstallers(t *testing.T) {
	const all = "manifest helm3 helm4"
	wanted := []string{all, "manifest", "helm3", "helm4", "manifest", all}
	for i, want := range wanted {
		if got := strings.Join(installersFor(i, len(wanted)), " "); got != want {
			t.Errorf("release %d: got %q, want %q", i, got, want)
		}
	}
}
