//go:build kernel

package firewallcheck

import "testing"

func TestLocalNetworkThatOverlapsPodCIDRIsReported(t *testing.T) {
	const warning = "warning LocalNetworkOverlap"
	for address, want := range map[string][]string{
		"10.244.0.1/16":   {warning, "10.244.0.0/16 of docker0", "10.244.1.0/24"},
		"10.244.2.129/25": {warning, "10.244.2.128/25 of docker0"},
		"fd00::1/16":      {warning, "fd00::/16 of docker0", "fd00:1::/64"},
		"10.244.2.200/32": nil,
		"172.17.0.1/16":   nil,
	} {
		t.Run(address, func(t *testing.T) {
			onNode(t, func() {
				c := clusterOf(2)
				shell(t, "ip link add docker0 up type bridge; ip address add "+address+" dev docker0")
				expect(t, c, want...)
				c.Exceptions.PreviousInterfaces = []string{"flannel.1"}
				expect(t, c)
			})
		})
	}
}
