package wireguard

import "testing"

func TestOnlyX86WithoutAHypervisorCountsAsPhysical(t *testing.T) {
	for name, c := range map[string]struct {
		cpuinfo string
		want    bool
	}{
		"physical x86": {"processor\t: 0\nflags\t\t: fpu tsc vmx\nvmx flags\t: vnmi\n", true},
		"virtual x86":  {"processor\t: 0\nflags\t\t: fpu tsc hypervisor\nbugs\t\t: mds\n", false},
		"arm64":        {"processor\t: 0\nFeatures\t: fp asimd\n", false},
		"unreadable":   {"", false},
	} {
		if got := isPhysicalX86(c.cpuinfo); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
