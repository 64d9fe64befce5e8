package testscale

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestSeedsFollowBothVariables(t *testing.T) {
	for _, tt := range []struct {
		seed, scale string
		first       uint64
		count       int
	}{{"", "", 0, 4}, {"7", "", 7, 4}, {"", "2.5", 0, 10}, {"9", "0.001", 9, 1}, {"", "full", 0, 40}} {
		t.Setenv("KITH_SEED", tt.seed)
		t.Setenv("KITH_SCALE", tt.scale)
		if got := slices.Collect(Seeds(t, 4)); len(got) != tt.count || got[0] != tt.first {
			t.Errorf("KITH_SEED=%s KITH_SCALE=%s: got %v, want %d seeds from %d", tt.seed, tt.scale, got, tt.count, tt.first)
		}
	}
}

type failureRecorder struct {
	testing.TB
	message string
}

func (r *failureRecorder) Fatalf(format string, args ...any) {
	r.message = fmt.Sprintf(format, args...)
}

func TestInvalidValueFailsAndNamesTheVariable(t *testing.T) {
	for _, setting := range []string{"KITH_SCALE=0", "KITH_SCALE=NaN", "KITH_SCALE=Inf", "KITH_SCALE=long", "KITH_SEED=-1", "KITH_SEED=1-3"} {
		t.Run(setting, func(t *testing.T) {
			name, value, _ := strings.Cut(setting, "=")
			t.Setenv(name, value)
			r := &failureRecorder{TB: t}
			if Seeds(r, 1); !strings.HasPrefix(r.message, setting+": want") {
				t.Errorf("got the failure %q, want one that names %s", r.message, setting)
			}
		})
	}
}
