package host

import (
	"os"
	"strings"
	"testing"

	"github.com/kithnet/kith/agent/bootrules"
)

func TestCleanupRemovesBootRulesEvenIfItKeepsTheState(t *testing.T) {
	n := newRunnerWithFiles(t, map[string]string{
		"/var/lib/kith-install/boot.nft": "", "/var/lib/kith-install/.boot.nft.tmp-1": "", "/var/lib/kith-install/boot-checked": "",
		"/var/lib/kith-install/firewall-in-use": "", "/run/kith/boot-coverage": "", "/run/kith/boot-load": "", "/etc/systemd/system/other.service": "",
	})
	unit := bootrules.Unit{Conflist: "/etc/cni/net.d/05-kith.conflist", Plugin: "/opt/cni/bin/kith-cni", RunDir: "/run/kith"}
	if err := unit.Install(n.root); err != nil {
		t.Fatal(err)
	}
	n.KeepState = true
	if left := n.cleanFiles(t); len(left) != 1 || !strings.HasSuffix(left[0], "other.service") {
		t.Errorf("got the files %q, want only the other unit", left)
	}
	if _, err := os.Lstat(n.hostPath(bootrules.UnitLink)); err == nil {
		t.Error("the unit is still enabled")
	}
}
