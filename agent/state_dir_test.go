package agent

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/overlay/wireguard"
)

func TestAgentRefusesStateDirWithoutTheNodesState(t *testing.T) {
	empty, copied, key := t.TempDir(), t.TempDir(), cni.Key{ContainerID: "a", IfName: "eth0"}
	store, err := ipam.Open(filepath.Join(copied, "ipam"))
	if err != nil {
		t.Fatal(err)
	}
	errCIDRs := store.SetCIDRs([]netip.Prefix{netip.MustParsePrefix("10.244.0.0/24")})
	_, err = store.Allocate(cni.Attachment{Key: key, HostInterface: key.HostInterface()})
	if err := errors.Join(errCIDRs, err, store.Close(), os.WriteFile(filepath.Join(copied, wireguard.KeyFile), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	running := kernelLeftovers{podInterfaces: []string{key.HostInterface()}, meshConfigured: true}
	for _, tt := range []struct {
		name, previous, configured string
		traces                     kernelLeftovers
		want                       string
	}{
		{"new node", "", empty, kernelLeftovers{}, ""},
		{"upgrade from a release without a record", "", copied, running, ""},
		{"the same upgrade with another directory", "", empty, running, "has no keys"},
		{"the same without pods", "", empty, kernelLeftovers{meshConfigured: true}, "has no keys"},
		{"state lost from the same directory", empty, empty, running, ""},
		{"changed", "/old", empty, running, "from /old to " + empty},
		{"changed during a reboot", "/old", empty, kernelLeftovers{}, "lacks this node's keys"},
		{"moved", "/old", copied, running, ""},
		{"copied before a pod started", "/old", copied, kernelLeftovers{podInterfaces: []string{key.HostInterface(), "kith-0123456789"}}, "kith-0123456789"},
	} {
		err := checkStateDir(tt.previous, tt.configured, tt.traces)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}
}
