package bootload

import (
	"testing"
	"time"
)

func FuzzPodGuardAlwaysHasATimeLimit(f *testing.F) {
	f.Add(PodTraffic{Lifetime: time.Minute}.Comment())
	f.Add(podGuardPrefix + `{"ranges": ["10.244.0.0-10.244.255.255"], "nextHops": ["192.0.2.1"]}`)
	f.Add("# a file of v0.8.0\n")
	f.Fuzz(func(t *testing.T, script string) {
		if g, err := findPodTraffic(script); err == nil && g.Lifetime < time.Second {
			t.Errorf("got the lifetime %s, which the kernel may take for none", g.Lifetime)
		}
	})
}
