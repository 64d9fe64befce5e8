//go:build kernel

package host

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/nodetask"
)

func TestInspectionDetectsKubeProxyInIPVSMode(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		for _, link := range []string{"cni0", "kube-ipvs0"} {
			runSetupScript(t, "ip link add "+link+" type bridge")
			var f nodetask.Facts
			if err := new(taskRunner).inspectNetwork(&f); err != nil || f.IPVS != (link == "kube-ipvs0") {
				t.Errorf("after adding %s: got IPVS %t and error %v", link, f.IPVS, err)
			}
		}
	})
}
