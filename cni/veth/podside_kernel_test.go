//go:build kernel

package veth

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/cni"
)

func TestPodInterfaceTakenOverByVMIsReportedAsUnmanaged(t *testing.T) {
	l, mac := setUpNode(t), cni.MAC{2, 0, 0, 0, 0, 9}
	for script, want := range map[string]cni.PodSide{
		"true":                  {Up: true, MAC: mac, GatewayLost: true},
		"ip link set eth0 down": {MAC: mac, GatewayLost: true},
		"ip addr flush eth0":    {Unmanaged: true},
		"ip link del eth0":      {Unmanaged: true},
		"ip link add br0 type bridge; ip link set eth0 master br0": {Unmanaged: true},
	} {
		t.Run(script, func(t *testing.T) {
			a := newAttachment("pod", newSandbox(t), "10.1.0.2", "fd00::2")
			mustCreate(t, l, a)
			runInNetns(t, a.Netns, "sh", "-ec", "ip link set eth0 address "+mac.String()+"; "+script)
			if got, err := l.ReadPodSide(a); err != nil || got != want {
				t.Errorf("got %+v and error %v, want %+v", got, err, want)
			}
		})
	}
}

func TestGatewayRepairDoesNotRecreateDeletedDefaultRoute(t *testing.T) {
	l, a := setUpNode(t), newAttachment("vpn", newSandbox(t), "10.1.0.2")
	mustCreate(t, l, a)
	runInNetns(t, a.Netns, "sh", "-ec", "ip route del default; ip link set eth0 address 02:00:00:00:00:09")
	if err := l.RestoreGateway(a); err != nil {
		t.Fatal(err)
	}
	if got := runInNetns(t, a.Netns, "sh", "-ec", "ip route; ip neigh"); strings.Contains(got, "default") || !strings.Contains(got, "PERMANENT") {
		t.Errorf("got\n%swant the gateway's neighbor entry and no default route", got)
	}
}
