package wireguard

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestParseResolvConfSkipsInvalidLines(t *testing.T) {
	got := parseResolvConf("# nameserver 192.0.2.9\nsearch example\nnameserver 192.0.2.53\nnameserver fe80::1%eth0\n nameserver\t2001:db8::53 x\nnameserver nonsense\nnameserver\n")
	if want := kithtest.Addrs("192.0.2.53", "fe80::1", "2001:db8::53"); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
