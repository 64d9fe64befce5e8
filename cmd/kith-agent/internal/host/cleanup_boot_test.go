package host

import "testing"

func TestCleanupRemovesBootRulesEvenIfItKeepsTheState(t *testing.T) {
	n := newRunnerWithFiles(t, map[string]string{
		"/var/lib/kith-install/boot.nft": "", "/var/lib/kith-install/.boot.nft.tmp-1": "", "/var/lib/kith-install/boot-checked": "",
		"/var/lib/kith-install/firewall-in-use": "", "/run/kith/boot-coverage": "",
	})
	n.KeepState = true
	if left := n.cleanFiles(t); len(left) > 0 {
		t.Errorf("got the files %q, want none", left)
	}
}
