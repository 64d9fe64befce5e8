package cluster

import "testing"

func TestOnlySandboxFailuresOutsideKithCount(t *testing.T) {
	for _, tt := range []struct {
		message     string
		attachments int
		want        bool
	}{
		{`plugin type="kith-cni" failed (add): failed to find plugin "kith-cni" in path [/opt/cni/bin]`, 3, true},
		{`plugin type="loopback" failed (add): failed to find plugin "loopback" in path [/opt/cni/bin]`, 0, true},
		{`plugin type="kith-cni" failed (add): fork/exec /opt/cni/bin/kith-cni: exec format error`, 3, true},
		{`plugin type="flannel" failed (add): open /run/flannel/subnet.env: no such file or directory`, 0, true},
		{`plugin type="macvlan" failed (add): link not found`, 1, false},
		{`plugin type="multus" failed (add): failed to find plugin "macvlan"`, 0, false},
		{`plugin type="kith-cni" failed (add): hostPort 51820 is reserved`, 0, false},
		{`failed to pull image "pause": network is unreachable`, 0, false},
	} {
		if got := bypassedKith(tt.message, tt.attachments); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.message, got, tt.want)
		}
	}
}
