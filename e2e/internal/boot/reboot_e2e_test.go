//go:build e2e

package boot

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	hostNode, guestNode = "boot-n1", "boot-n2"
	marker              = "KITH-BOOT-MARKER "
	guardSeconds        = 600

	// senderScript sends the boot's ID and the uptime to a pod and to its node. It waits by reading a FIFO, because
	// starting a process is slow under emulation.
	senderScript = `mkfifo /run/pause; read id </proc/sys/kernel/random/boot_id
send() { read uptime _ </proc/uptime; echo "` + marker + `$id $uptime to the $1" >/dev/udp/$2/9000; }
while true; do send pod %s; send node %s; read -t 0.1 <>/run/pause; done 2>/dev/null
`
	// senderUnit starts before the network does.
	senderUnit = "[Unit]\nDefaultDependencies=no\nBefore=network.service\n[Service]\nExecStart=/bin/bash /etc/sender.sh\n[Install]\nWantedBy=multi-user.target\n"

	// nodeMounts is an fstab that shows the guest's units the node's directories.
	nodeMounts = `%[1]s/cni-bin /opt/cni/bin none bind
%[1]s/cni-conf /etc/cni/net.d none bind
%[1]s/var/kith-install /var/lib/kith-install none bind
`

	// responseCounters count whatever the scanned node sends, so that a late answer, a reset or an ICMP error counts
	// too. The sets identify each unwanted answer, and their expiry tells when it arrived. An ICMP error is identified
	// by the ports of the probe that it quotes.
	//
	// An ICMP redirect does not count, because it comes from no port. While Linux adds the first routing rule of a boot,
	// it briefly routes the node's own IP like a neighbor's (fib_unmerge in net/ipv4/fib_frontend.c).
	responseCounters = `table ip scan {
	counter allowed {}
	counter denied {}
	set answers { typeof meta l4proto . th sport . th dport; flags dynamic; timeout 10h; }
	set quoted_ports { typeof @th,224,32; flags dynamic; timeout 10h; }
	chain input {
		type filter hook input priority 0;
		icmp type redirect drop
		ip saddr %[1]s tcp sport 80 counter name allowed accept
		ip saddr %[1]s counter name denied add @answers { meta l4proto . th sport . th dport }
		ip saddr %[1]s ip protocol icmp add @quoted_ports { @th,224,32 }
	}
}`
)

// TestBootUnitProtectsARebootedNode boots a node twice under a port scan, while the node sends markers to its peer and
// to a pod there. In the first boot, an administrator's kith-boot.service loads the saved rules, and the agent takes
// over. In the second, Kith's own unit loads them, and the API server is unreachable until they have expired.
func TestBootUnitProtectsARebootedNode(t *testing.T) {
	c := withBootProtection(fixture.Up(t, cluster.Spec{Name: "boot", Nodes: 2, Stack: cluster.IPv4}, artifacts.Tests))
	c.MustKubectl("-n", "kith-system", "patch", "daemonset/kith", "-p", fixture.EmulatedCPUPatch)
	c.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
	c.awaitSavedRules(guestNode, "kith_firewall")
	c.awaitSavedRules(guestNode, "same_site4 { "+c.Members[0].Addresses[0].String())
	c.awaitCoverage("NotCovered")
	c.MustApply(fixture.IdlePod("sink", hostNode))
	c.MustKubectl("wait", "--for=condition=Ready", "--timeout=10m", "pod/sink")
	lastMarker, lastPodMarker := c.receiveMarkers(fixture.NodeNetns(hostNode)), c.receiveMarkers(c.RunningPodNetns(hostNode, "sink"))
	probes := c.startScan()

	var run func(command string) string
	if readable := c.readableMarkers(func() {
		run = c.bootGuest(c.MustKubectl("get", "pod/sink", "-o", "jsonpath={.status.podIP}"))
		c.awaitNewMarker(lastMarker, "")
		c.awaitCoverage("Covered")
		c.awaitGuardDeleted(run)
		c.awaitNewMarker(lastPodMarker, "")
	}); len(readable) > 0 {
		t.Fatalf("got %d readable markers in the first boot, want none: %.500s", len(readable), fmt.Sprint(readable))
	}
	// An administrator starts the unit on a running node, where it must only check the rules.
	run("systemctl restart kith-boot && ! nft list tables | grep kith_boot")

	// The node's /etc is an overlay of the guest's, so the files that install-cni wrote must be copied for systemd.
	run(fmt.Sprintf("systemctl disable kith-boot && rm /etc/systemd/system/kith-boot.service && for f in %s %s; do cp -a /proc/$(cat %s/pid)/root$f $f; done",
		unitFile, unitLink, c.NodeDir(guestNode)))

	firstBoot := run("cat /proc/sys/kernel/random/boot_id")
	readable := c.readableMarkers(func() {
		c.Must(c.BlockAPIServer())
		beforeExpiry := time.After(guardSeconds * time.Second)
		run("(sleep 2; systemctl --no-block start reboot.target) &")
		<-beforeExpiry
		c.checkFirewallHeld(probes.Load())
		c.awaitNewMarker(lastMarker, firstBoot)
	})
	earliest := math.Inf(1)
	for line := range readable {
		var id string
		var uptime float64
		_, err := fmt.Sscan(line, &id, &uptime)
		if earliest = min(earliest, uptime); err != nil || id == firstBoot || uptime < guardSeconds {
			t.Fatalf("got the readable marker %q, want none until %d s after the reboot", line, guardSeconds)
		}
	}
	if len(readable) == 0 {
		t.Error("the search missed the markers that arrived after the guard had expired")
	}
	t.Logf("the first marker was readable at an uptime of %.0f s; the guard: %s", earliest, run("nft list table inet kith_boot | grep drop"))
	c.Await("a denied port answers once the saved firewall has expired", func() error {
		if c.responseCount("denied") == 0 {
			return errors.New("no answer")
		}
		return nil
	})
	t.Log(run("journalctl -b -o short-monotonic -u kith-boot-rules -u nftables -u network"))

	c.Must(c.UnblockAPIServer())
	c.awaitGuardDeleted(run)
	c.awaitCoverage("GuardExpired")
	if readable := c.readableMarkers(func() {
		c.awaitNewMarker(lastMarker, "")
		c.awaitNewMarker(lastPodMarker, "")
	}); len(readable) > 0 {
		t.Errorf("got readable markers after the node rejoined, want none: %v", readable)
	}
	// The unit changes no rule on a running node, and removes itself once the node has lost Kith's conflist.
	run("systemctl restart kith-boot-rules && ! nft list tables | grep kith_boot && test -e " + unitLink)
	run("umount /etc/cni/net.d && systemctl restart kith-boot-rules && ! find /etc/systemd -name 'kith-boot*' | grep .")
}

// checkFirewallHeld checks that only the allowed port has ever answered, and that it still does.
func (c testCluster) checkFirewallHeld(probes int64) {
	c.T.Helper()
	allowed, denied := c.responseCount("allowed"), c.responseCount("denied")
	c.T.Logf("%d probes, %d answers from the allowed port, %d from denied ports", probes, allowed, denied)
	if denied > 0 {
		table, err := c.OutsideRun(c.T.Context(), "nft", "list table ip scan")
		c.T.Errorf("want no answer from a denied port; the scanner's table at %s (%v):\n%s", time.Now().UTC().Format(time.TimeOnly), err, table)
	}
	c.Await("the allowed port answers without an agent", func() error {
		if c.responseCount("allowed") == allowed {
			return fmt.Errorf("no answer after the first %d", allowed)
		}
		return nil
	})
}

// bootGuest moves the worker to a guest with the shipped unit, and returns a function that runs a command there.
func (c testCluster) bootGuest(podIP string) func(command string) string {
	kernel, err := guest.Fetch(c.T.Context(), c.Builder)
	c.Must(err)
	unit, err := os.ReadFile(c.DeployFile("kith-boot.service"))
	c.Must(err)
	system, err := c.MoveToSystemdGuest(c.T.Context(), guestNode, kernel, guest.Systemd{
		Builder: c.Builder, Enable: []string{"kith-boot.service", "nftables.service", "sender.service"},
		Files: map[string]string{
			"etc/systemd/system/kith-boot.service": string(unit),
			"etc/systemd/system/sender.service":    senderUnit,
			"etc/fstab":                            fmt.Sprintf(nodeMounts, c.NodeDir(guestNode)),
			"etc/sender.sh":                        fmt.Sprintf(senderScript, podIP, c.Members[0].Addresses[0]),
			// Debian's nftables.service flushes the ruleset. The delay makes that flush erase Kith's rules unless
			// Kith's units are ordered after it.
			"etc/systemd/system/nftables.service.d/slow.conf": "[Service]\nExecStartPre=/bin/sleep 10\n",
		},
	})
	c.Must(err)
	fixture.RaiseEmulatorPriority(c.T, c.Members[1].Process.PID)
	return func(command string) string {
		c.T.Helper()
		ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Minute)
		defer cancel()
		out, err := system.Run(ctx, command)
		if err != nil {
			c.T.Fatalf("%v\n%s", err, out)
		}
		return out
	}
}

func (c testCluster) awaitGuardDeleted(run func(string) string) {
	c.Await("the agent has deleted the boot guard", func() error {
		if tables := run("nft list tables"); strings.Contains(tables, "kith_boot") {
			return fmt.Errorf("got %s", tables)
		}
		return nil
	})
}

// readableMarkers returns the markers that cross the underlay unencrypted while do runs.
func (c testCluster) readableMarkers(do func()) map[string]int {
	search, err := c.SearchUnderlay(marker)
	c.Must(err)
	do()
	found, err := search.Stop()
	c.Must(err)
	return found
}

// receiveMarkers returns a variable with the last marker that has arrived in a network namespace.
func (c testCluster) receiveMarkers(netns string) *atomic.Pointer[string] {
	var conn net.PacketConn
	c.Must(nsenter.Path(netns, func() (err error) {
		conn, err = net.ListenPacket("udp4", ":9000")
		return err
	}))
	c.T.Cleanup(func() { conn.Close() })
	var last atomic.Pointer[string]
	go func() {
		for b := make([]byte, 256); ; {
			n, _, err := conn.ReadFrom(b)
			if err != nil {
				return
			}
			last.Store(new(string(b[:n])))
		}
	}()
	return &last
}

// awaitNewMarker waits for a marker from any boot but the one with the given ID.
func (c testCluster) awaitNewMarker(last *atomic.Pointer[string], exceptBoot string) {
	last.Store(nil)
	c.Await("a marker arrives", func() error {
		if got := last.Load(); got == nil || strings.HasPrefix(*got, marker+exceptBoot+" ") {
			return fmt.Errorf("none from a boot other than %q", exceptBoot)
		}
		return nil
	})
}

// startScan probes the worker from the external host until the test ends, and returns the number of probes.
func (c testCluster) startScan() *atomic.Int64 {
	ctx, target := c.T.Context(), c.Members[1].Addresses[0]
	_, err := c.OutsideRun(ctx, "nft", fmt.Sprintf(responseCounters, target))
	c.Must(err)
	var probes atomic.Int64
	var scanner sync.WaitGroup
	c.T.Cleanup(scanner.Wait)
	scanner.Go(func() {
		if err := nsenter.Path(fmt.Sprintf("/proc/%d/ns/net", c.Host.PID), func() error {
			for round := uint16(0); ctx.Err() == nil; round++ {
				// The kubelet, kube-proxy and gossip listen on the ports after 80. The last is in the NodePort range.
				for _, port := range []uint16{80, 10250, 10256, 7950, 30000 + round%2768} {
					probe(netip.AddrPortFrom(target, port))
					probes.Add(2)
				}
			}
			return nil
		}); err != nil {
			c.T.Error(err)
		}
	})
	return &probes
}

// probe sends one TCP SYN and one UDP datagram, and then pauses to limit the scan's rate.
func probe(to netip.AddrPort) {
	const pause = 20 * time.Millisecond
	for _, network := range []string{"tcp", "udp"} {
		if conn, err := net.DialTimeout(network, to.String(), pause); err == nil {
			conn.Write([]byte{0})
			conn.Close()
		}
	}
	time.Sleep(pause)
}

func (c testCluster) responseCount(counter string) int {
	out, err := c.OutsideRun(c.T.Context(), "nft", "list counter ip scan "+counter)
	c.Must(err)
	packets, err := strconv.Atoi(regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(out)[1])
	c.Must(err)
	return packets
}
