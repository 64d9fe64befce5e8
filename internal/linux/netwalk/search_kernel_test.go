//go:build kernel

package netwalk

import (
	"net/netip"
	"os/exec"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestFindProxiesListsNoSetNeedlessly has a proxy that exempts the pods. Its set of direct destinations may be huge.
func TestFindProxiesListsNoSetNeedlessly(t *testing.T) {
	const table = `table ip mine {
	set direct { type ipv4_addr; elements = { 198.51.100.7 }; }
	chain c {
		type nat hook prerouting priority -100
		ip daddr @direct return
		ip daddr 127.0.0.1 tcp dport 80 redirect to :8080
		iifname != "kith*" redirect
	}
}`
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		if out, err := exec.Command("nft", table).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		f, err := OpenNftables(0, netip.IPv4Unspecified())
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		pods := Traffic{From: netip.MustParsePrefix("10.244.0.0/16"), To: netip.MustParsePrefix("0.0.0.0/0"), In: "kith0"}
		proxies, undecided := f.FindProxies(pods, NodeIPs{IsLocal: netip.Addr.IsLoopback, MayFloat: netip.Addr.IsPrivate})
		if found := append(proxies, undecided...); len(found) > 0 || f.Err() != nil {
			t.Errorf("got the rules %v and the error %v, want neither", found, f.Err())
		}
		for set := range f.kernel.elementsBySet {
			t.Errorf("the search listed the set %s", set)
		}
	})
}
