//go:build kernel

package wireguard_test

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

func (n *testNode) checkApplyErrorMentions(option string) {
	plan := n.plan()
	n.do(func() {
		if err := n.dev.Apply(n.network.tb.Context(), plan); err == nil || !strings.Contains(err.Error(), option) || strings.Contains(err.Error(), "\n") {
			n.network.tb.Errorf("want one error that names %s, got: %v", option, err)
		}
	})
}

func TestErrorForMissingWireGuardMentionsKernelOption(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.bridge.do(func() { l.mode, _ = wireguard.DetectMode() })
	if l.mode == wireguard.Kernel {
		t.Skip("NOT CHECKED here: this kernel has WireGuard")
	}
	l.mode = wireguard.Kernel
	l.addNode(overlay.IPv4).checkApplyErrorMentions("CONFIG_WIREGUARD")
}

func TestErrorForDisabledIPv6MentionsKernelOption(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n, _ := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	n.awaitDevices()
	n.do(func() {
		if err := writeNetSysctl("ipv6/conf/all/disable_ipv6", "1"); err != nil {
			t.Error(err)
		}
	})
	n.checkApplyErrorMentions("CONFIG_IPV6")
}

// TestListingPeersSucceedsBeforeKernelDevicesExist checks that in kernel mode Peers returns no error before the devices
// exist. Otherwise a node that does not need wireguard-go would log a warning that wireguard-go is not running.
//
//kith:guest
func TestListingPeersSucceedsBeforeKernelDevicesExist(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.mode = wireguard.Kernel
	if peers, err := l.addNode(overlay.IPv4).dev.Peers(t.Context()); len(peers) > 0 || err != nil {
		t.Errorf("before the devices exist: %v, %v", peers, err)
	}
}

// TestMeshWorksInUserNamespace re-executes the test binary in a new user namespace, where it has no capabilities in the
// host's user namespace, as on rootless kind or LXC.
func TestMeshWorksInUserNamespace(t *testing.T) {
	const inside = "KITH_TEST_USERNS"
	if os.Getenv(inside) != "" {
		l := newTestNetwork(t, 1500)
		l.addNode(overlay.IPv4).startEchoServers()
		l.addNode(overlay.IPv4).startEchoServers()
		l.reconcile()
		l.mustReachAll()
		return
	}
	root := []syscall.SysProcIDMap{{Size: 1}}
	c := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	c.Env = append(os.Environ(), inside+"=1")
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET, UidMappings: root, GidMappings: root}
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
