//go:build kernel

package wireguard

import (
	"net/netip"
	"os/exec"
	"slices"
	"testing"

	"github.com/kithnet/kith/kithtest"
)

// inNodeWithRoutedPods runs test in a network namespace that has routes via a router, a local pod and a remote pod.
func inNodeWithRoutedPods(t *testing.T, test func()) {
	t.Helper()
	const script = `for name in lo eth0 kith0 kith-0123456789; do
			[ $name = lo ] || { ip link add $name type veth peer name p${name#kith}; ip link set p${name#kith} up; }
			ip link set $name up
		done
		ip address add 192.0.2.2/24 dev eth0; ip route add default via 192.0.2.1
		ip address add 10.244.1.1/32 dev kith0; ip route add 10.244.2.0/24 dev kith0
		ip route add 10.244.1.5 dev kith-0123456789; ip route add fd00::5 dev kith-0123456789
		ip route add 192.168.82.0/24 via 10.244.1.5; ip route add fd82::/64 via fd00::5
		ip route add 192.168.83.0/24 via 10.244.2.5
		ip route add 192.168.84.0/24 nexthop via 10.244.1.5 nexthop via 192.0.2.9`
	kithtest.Inside(t, kithtest.NewNamespace(t), func() {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		test()
	})
}

func TestPodsAreNotGateways(t *testing.T) {
	inNodeWithRoutedPods(t, func() {
		got, err := Gateways()
		if want := kithtest.Addrs("192.0.2.1", "192.0.2.9"); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v and error %v, want %v", got, err, want)
		}
	})
}

func TestDNSServerInALocalPodIsRecognized(t *testing.T) {
	inNodeWithRoutedPods(t, func() {
		for address, want := range map[string]bool{
			"10.244.1.5": true, "fd00::5": true, "10.244.1.1": true, "192.0.2.2": false, "192.0.2.53": false, "192.168.82.53": false, "10.244.2.5": false,
		} {
			if got := isInLocalPodNetwork(netip.MustParseAddr(address)); got != want {
				t.Errorf("%s: got %t, want %t", address, got, want)
			}
		}
	})
}
