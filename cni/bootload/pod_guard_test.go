package bootload

import (
	"fmt"
	"testing"
	"time"
)

// TestPodGuardOfReleaseOpensWhole reads the file that the agent of 426e4e5e saved. Never regenerate that file.
func TestPodGuardOfReleaseOpensWhole(t *testing.T) {
	g, err := findPodTraffic(ReadFile("../../agent/bootrules/testdata/426e4e5e.nft"))
	if err != nil {
		t.Fatal(err)
	}
	for _, field := range []struct {
		name string
		got  any
		want string
	}{
		{"Lifetime", g.Lifetime, "10m0s"},
		{"Ranges", g.Ranges, "[10.244.0.0-10.244.255.255 fd00:2::-fd00:2::ffff:ffff:ffff:ffff]"},
		{"NextPodCIDRs", g.NextPodCIDRs, "[10.245.0.0-10.245.0.255]"},
		{"Services", g.Services, "[10.96.0.0-10.111.255.255]"},
		{"NextHops", g.NextHops, "[192.0.2.2 2001:db8::2]"},
		{"PreviousInterfaces", g.PreviousInterfaces, "[flannel.1]"},
		{"HiddenGateway", g.HiddenGateway, "true"},
		{"HasPeers", g.HasPeers, "true"},
	} {
		if got := fmt.Sprint(field.got); got != field.want {
			t.Errorf("%s: got %s, want %s", field.name, got, field.want)
		}
	}
}

func FuzzPodGuardAlwaysHasATimeLimit(f *testing.F) {
	f.Add(PodTraffic{Lifetime: time.Minute}.Comment())
	f.Add(podGuardPrefix + `{"ranges": ["10.244.0.0-10.244.255.255"], "nextHops": ["192.0.2.1"]}`)
	f.Add("# a file without the line for hosts that lack nft\n")
	f.Fuzz(func(t *testing.T, script string) {
		if g, err := findPodTraffic(script); err == nil && g.Lifetime < time.Second {
			t.Errorf("got the lifetime %s, which the kernel may take for none", g.Lifetime)
		}
	})
}
