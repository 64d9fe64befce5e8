//go:build e2e

package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
)

// addVPN creates a link whose other end is in the same network namespace, so that its packets go nowhere.
const addVPN = "ip link add vpn0 up type veth; ip address add 100.64.0.2/32 dev vpn0; "

// TestMachineCheckNamesTheRemedy stages each machine in new network and mount namespaces.
func TestMachineCheckNamesTheRemedy(t *testing.T) {
	const check = "make -s check-machine"
	const ownTable = addVPN + "ip route add 10.0.0.0/8 dev vpn0 table 52; ip rule add lookup 52 priority 5270; "
	const routingRemedy = "ip rule add to 10.89.0.0/16 lookup main priority 1"
	const overlay = "mount -t tmpfs none $dir; (cd $dir; mkdir l u w m; mount -t overlay none -o lowerdir=l,upperdir=u,workdir=w m); "
	// Mounting cgroup2 a second time would reset the options of the host's mount.
	const privateCgroups = `if v2=$(findmnt -fno target -t cgroup2); then mount --bind $v2 $dir; else mount -t cgroup2 none $dir; fi
		own=$dir/kith-check-$$; mkdir $own; trap 'rmdir $own' EXIT; mount --bind $own /sys/fs/cgroup; `
	isolateHost(t, artifacts.MachineCheck) // installs the packages, which the staged machines could not download
	for name, c := range map[string]struct{ script, remedy string }{
		"VPN":                      {addVPN + "ip route add 0.0.0.0/1 dev vpn0; ip route add 10.0.0.0/8 dev vpn0; " + check, ""},
		"VPN with its own table":   {ownTable + check, routingRemedy},
		"that remedy":              {ownTable + routingRemedy + "; " + check, ""},
		"kill switch":              {"nft 'table ip vpn { chain out { type filter hook output priority 0; ip daddr 10.89.0.11 reject with tcp reset; }; }'; " + check, "allow 10.89.0.0/16"},
		"other distribution":       {"mount --bind /dev/null $(command -v apt-get); " + check, "docker run"},
		"unprivileged container":   {"setpriv --bounding-set -sys_admin " + check, "--privileged"},
		"private cgroup namespace": {privateCgroups + check, "--cgroupns=host"},
		"no cgroups":               {"for m in $(findmnt -nlo target -t cgroup,cgroup2); do mount -o remount,bind,ro $m; done; " + check, "writable cgroups"},
		"cache on overlayfs":       {overlay + check + " KITH_CACHE=$dir/m", "Mount a volume"},
		"full disk":                {"mount -t tmpfs -o size=1m none $dir; " + check + " KITH_CACHE=$dir", "Free some space"},
		"no module mirror":         {check + " GOMODCACHE=$dir GOPROXY=off", "GOPROXY=URL"},
		"first use of Go":          {check + " GOCACHE=$dir/new GOMODCACHE=$dir GOPROXY=off", "GOPROXY=URL"}, // stops before it would compile
		"no TUN":                   {"mount -t tmpfs none /dev/net; " + check, "lacks /dev/net/tun"},
	} {
		t.Run(name, func(t *testing.T) {
			// A private /run holds no other test's namespaces.
			cmd := exec.Command("unshare", "--net", "--mount", "sh", "-ec", "mount -t tmpfs none /run; ip link set lo up; "+c.script)
			cmd.Dir, cmd.Env = "../..", append(os.Environ(), "dir="+t.TempDir(), "MAKEFLAGS=")
			out, err := cmd.CombinedOutput()
			t.Logf("%s", out)
			if refused := err != nil; refused != (c.remedy != "") || !strings.Contains(string(out), c.remedy) {
				t.Errorf("got %v, want the remedy %q", err, c.remedy)
			}
		})
	}
}

func TestDemoAndTestsStartWithTheMachineCheck(t *testing.T) {
	for target, program := range map[string]string{"demo": " run ./cmd/demo", "test": " build/check"} {
		out, err := commandOutput(exec.Command("make", "-n", "-C", "../..", target, "STAGES="))
		if before, _, found := strings.Cut(out, program); err != nil || !found || !strings.Contains(before, "check-machine.sh") {
			t.Errorf("make %s: got %v and these commands, want the check first:\n%s", target, err, out)
		}
	}
}

func TestSubnetAvoidsWhatTheMachineUses(t *testing.T) {
	for script, want := range map[string]int{
		"ip route add default dev vpn0":                                           0,
		"ip route add 10.89.0.0/22 dev vpn0":                                      4,
		"ip route add 10.89.0.128/25 dev vpn0 table 52":                           1,
		"ip route add 0.0.0.0/1 dev vpn0; ip route add 10.89.0.0/24 dev vpn0":     1,
		"ip address add 10.89.1.7/8 dev vpn0; ip route add default via 10.89.0.1": 2,
		"ip route add 10.0.0.0/8 dev vpn0; ip route add unreachable fd00:89::/64": 1,
	} {
		t.Run(script, func(t *testing.T) {
			enterNewNetns(t)
			_, err := commandOutput(exec.Command("sh", "-ec", addVPN+script))
			requireSuccess(t, err)
			c := &Cluster{progress: io.Discard}
			if err := c.chooseSubnet(); err != nil || c.Index != want {
				t.Errorf("got subnet %d (%v), want %d", c.Index, err, want)
			}
		})
	}
}

// TestUpReportsWhyANodeCannotStart replaces one program with a script that fails. A timeout would give another error.
func TestUpReportsWhyANodeCannotStart(t *testing.T) {
	for _, program := range []string{"node", "etcd"} {
		t.Run(program, func(t *testing.T) {
			dir, set := isolateHost(t, artifacts.Demo)
			original := set.Bin()
			set.Dir = filepath.Join(filepath.Dir(set.Dir), "broken")
			requireSuccess(t, errors.Join(os.RemoveAll(set.Dir), os.Mkdir(set.Dir, 0o755)))
			defer os.RemoveAll(set.Dir)
			_, err := commandOutput(exec.Command("cp", "-al", original, set.Dir))
			requireSuccess(t, errors.Join(err, os.Remove(set.Bin(program))))
			requireSuccess(t, os.WriteFile(set.Bin(program), fmt.Appendf(nil, "#!/bin/sh\necho %s is broken; exit 1\n", program), 0o755))
			c, err := Up(t.Context(), dir, Spec{Name: "broken", Nodes: 1, CNI: Kith, Stack: IPv4, Owner: CurrentProcess()}, set, t.Output())
			if c != nil {
				requireSuccess(t, c.Down())
			}
			if err == nil || !strings.Contains(err.Error(), program+" is broken") || strings.Contains(err.Error(), "waited") {
				t.Errorf("got %v, want the program's own message, without a timeout", err)
			}
		})
	}
}
