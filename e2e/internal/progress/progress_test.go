package progress

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWriterReportsOnlyLongSilences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		w := New(&out)
		for _, pause := range []time.Duration{10 * time.Second, 30 * time.Second} {
			fmt.Fprintln(w, "step")
			time.Sleep(pause)
		}
		w.Stop()
		time.Sleep(time.Minute)
		const want = "step\nstep\n         still working (12s)\n         still working (24s)\n"
		if out.String() != want {
			t.Errorf("got %q, want %q", &out, want)
		}
	})
}
