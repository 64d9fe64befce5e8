package cluster

import "testing"

func TestOnlySandboxFailuresOutsideKithCount(t *testing.T) {
	for _, tt := range []struct {
		message string
		want    bool
	}{
		{`plugin type="kith-cni" failed (add): failed to find plugin "kith-cni" in path [/opt/cni/bin]`, true},
		{`plugin type="loopback" failed (add): failed to find plugin "loopback" in path [/opt/cni/bin]`, true},
		{`plugin type="kith-cni" failed (add): fork/exec /opt/cni/bin/kith-cni: exec format error`, true},
		{`plugin type="kith-portmap" failed (add): failed to find plugin "kith-portmap" in path [/opt/cni/bin]`, true},
		{`plugin type="kith-bandwidth" failed (add): fork/exec /opt/cni/bin/kith-bandwidth: exec format error`, true},
		{`plugin type="flannel" failed (add): open /run/flannel/subnet.env: no such file or directory`, true},
		{`plugin type="istio-cni" failed (add): pod kith-test/web: Unauthorized`, true},
		{`plugin type="multus-shim" failed (add): plugin type="macvlan" failed (add): link not found`, false},
		{`plugin type="multus" failed (add): failed to find plugin "macvlan"`, false},
		{`plugin type="kith-cni" failed (add): hostPort 51820 is reserved`, false},
		{`failed to pull image "pause": network is unreachable`, false},
	} {
		if got := failedOutsideKith(tt.message); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.message, got, tt.want)
		}
	}
}
