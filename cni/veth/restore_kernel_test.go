//go:build kernel

package veth

import (
	"context"
	"encoding/binary"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/linkwatch"
)

// eventTimeout is long enough for an expected event even on a busy machine.
const eventTimeout = 20 * time.Second

// watchFixture is a node with a running Watch.
type watchFixture struct {
	*testing.T
	links *Links
	watch *Watch
}

// startWatch runs a Watch that subscribes only to the given rtnetlink groups. Otherwise unrelated notifications, such
// as late ones about a link coming up, could be mistaken for the expected event.
func startWatch(t *testing.T, l *Links, only ...uint) watchFixture {
	t.Helper()
	w, err := l.watchGroups(slices.DeleteFunc(watchedGroups(), func(g uint) bool { return !slices.Contains(only, g) }))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, w.Close()); err != nil {
			t.Error(err)
		}
	})
	return watchFixture{t, l, w}
}

// readDamages reads the host-side veths, and returns how they differ from the given attachments.
func (w watchFixture) readDamages(all ...cni.Attachment) []cni.Drift {
	w.Helper()
	sides, err := w.watch.Read(w.Context())
	if err != nil {
		w.Fatal(err)
	}
	for i := range all {
		all[i].Complete = true
	}
	return cni.FindDrift(all, sides)
}

// drainEvents consumes change signals until there has been none for 100 ms. Notifications arrive in order, so a later
// signal belongs to a later change.
func (w watchFixture) drainEvents(a cni.Attachment) {
	w.Helper()
	w.readDamages(a)
	for {
		select {
		case <-w.watch.Changed():
			w.readDamages(a)
		case <-time.After(100 * time.Millisecond):
			return
		}
	}
}

// awaitDamage waits until, after a change signal, the host-side veth differs from the attachment. It returns the
// differences.
func (w watchFixture) awaitDamage(a cni.Attachment) []cni.Drift {
	w.Helper()
	end := time.After(eventTimeout)
	for {
		select {
		case <-w.watch.Changed():
			if d := w.readDamages(a); len(d) > 0 {
				return d
			}
		case <-end:
			w.Fatal("no change was signaled")
		}
	}
}

// TestHostSideChangesAreDetectedAndRestored changes each property of a host-side veth. The change must be signaled and
// detected, and the pod must be reachable again after Restore.
func TestHostSideChangesAreDetectedAndRestored(t *testing.T) {
	const link, neigh, route4, route6 = unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE
	for _, tt := range []struct {
		rtnetlinkGroup          uint
		command, wantDifference string
	}{
		{link, "ip link set HOST down", "the interface is down"},
		{link, "ip link set HOST address 02:00:00:00:00:09", "hardware address is 02:00:00:00:00:09"},
		{route4, "ip route del 10.1.0.2", "the route to 10.1.0.2 is missing"},
		{route6, "ip -6 route del fd00::2", "the route to fd00::2 is missing"},
		{route4, "ip route flush dev HOST", "the route to 10.1.0.2 is missing"},
		{route4, "ip route replace blackhole 10.1.0.2", "the route to 10.1.0.2 is missing"},
		{route4, "ip route replace 10.1.0.2 dev lo", "the route to 10.1.0.2 is missing"},
		{route6, "ip -6 route replace fd00::2 dev lo", "the route to fd00::2 is missing"},
		{neigh, "ip link set HOST arp on", "the permanent neighbour 10.1.0.2 is missing"},
		{neigh, "ip neigh del 10.1.0.2 dev HOST", "the permanent neighbour 10.1.0.2 is missing"},
		{neigh, "ip neigh flush dev HOST nud permanent", "the permanent neighbour fd00::2 is missing"},
		{neigh, "ip neigh replace fd00::2 dev HOST lladdr 02:00:00:00:00:09 nud permanent", "the neighbour fd00::2 has hardware address 02:00:00:00:00:09"},
		{unix.RTNLGRP_IPV4_NETCONF, "sysctl -qw net.ipv4.conf.HOST.rp_filter=1", "rp_filter is 1, not 0"},
		{unix.RTNLGRP_IPV4_NETCONF, "sysctl -qw net.ipv4.conf.HOST.forwarding=0", "forwarding is 0, not 1"},
		{unix.RTNLGRP_IPV6_NETCONF, "sysctl -qw net.ipv6.conf.HOST.forwarding=0", "forwarding is 0, not 1"},
		{unix.RTNLGRP_IPV4_NETCONF, "sysctl -qw net.ipv4.ip_forward=0", "forwarding is 0, not 1"},
		{unix.RTNLGRP_IPV6_NETCONF, "sysctl -qw net.ipv6.conf.all.forwarding=0", "forwarding is 0, not 1"},
		{route6, "sysctl -qw net.ipv6.conf.HOST.disable_ipv6=1", "disable_ipv6 is 1, not 0"},
	} {
		t.Run(tt.command, func(t *testing.T) {
			l := setUpNode(t)
			a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
			mustCreate(t, l, a)
			w := startWatch(t, l, tt.rtnetlinkGroup)
			w.drainEvents(a)
			run(t, strings.Fields(strings.ReplaceAll(tt.command, "HOST", a.HostInterface))...)
			found := w.awaitDamage(a)
			if got := strings.Join(found[0].Differences, "; "); !strings.Contains(got, tt.wantDifference) {
				t.Errorf("got %q, want %q", got, tt.wantDifference)
			}
			if err := l.Restore(t.Context(), a); err != nil {
				t.Fatal(err)
			}
			w.watch.ForgetSysctls()
			if found := w.readDamages(a); len(found) > 0 {
				t.Errorf("got damage %+v after Restore, want none", found)
			}
			if err := l.Check(t.Context(), a); err != nil {
				t.Error(err)
			}
			if out := run(t, "ip", "link", "show", a.HostInterface); !strings.Contains(out, "NOARP") {
				t.Errorf("the host side lacks NOARP after Restore: %s", out)
			}
			for _, addr := range a.Addresses {
				run(t, "ping", "-c1", "-W20", addr.String())
			}
		})
	}
}

// The kernel does not announce a change of accept_source_route, so that sysctl shows which veths Read has read again.
func TestReadRereadsOnlyTheSysctlsOfChangedVeths(t *testing.T) {
	l := setUpNode(t)
	a, b := newAttachment("a", newSandbox(t), "10.1.0.2"), newAttachment("b", newSandbox(t), "10.1.0.3")
	mustCreate(t, l, a)
	w := startWatch(t, l, watchedGroups()...)
	w.drainEvents(a)
	run(t, "sysctl", "-qw", "net.ipv4.conf."+a.HostInterface+".accept_source_route=1")
	mustCreate(t, l, b)
	w.drainEvents(b)
	if err := l.Delete(t.Context(), b.HostInterface); err != nil {
		t.Fatal(err)
	}
	w.drainEvents(a)
	if found := w.readDamages(a); len(found) > 0 {
		t.Errorf("the ADD and DEL of another pod caused a read of this pod's sysctls: %q", found[0].Differences)
	}
	w.watch.ForgetSysctls()
	if found := w.readDamages(a); len(found) != 1 {
		t.Errorf("got %d damaged veths after ForgetSysctls, want 1", len(found))
	}
}

func TestDisablingForwardingTriggersChangeNotification(t *testing.T) {
	for _, name := range []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"} {
		t.Run(name, func(t *testing.T) {
			l := setUpNode(t)
			w := startWatch(t, l, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
			run(t, "sysctl", "-qw", name+"=0")
			select {
			case <-w.watch.Changed():
			case <-time.After(eventTimeout):
				t.Fatal("no change was signaled")
			}
			if four, six, err := l.Forwarding(); err != nil || four && six {
				t.Errorf("got unexpected forwarding state: IPv4 %t, IPv6 %t, error %v", four, six, err)
			}
			if err := errors.Join(l.EnableIPv4Forwarding(), l.EnableIPv6Forwarding()); err != nil {
				t.Fatal(err)
			}
			if four, six, err := l.Forwarding(); err != nil || !four || !six {
				t.Errorf("got unexpected forwarding state: IPv4 %t, IPv6 %t, error %v", four, six, err)
			}
		})
	}
}

func TestDeletedVethIsReportedButNotRecreated(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	mustCreate(t, l, a)
	w := startWatch(t, l, unix.RTNLGRP_LINK)
	w.drainEvents(a)
	run(t, "ip", "link", "del", a.HostInterface)
	if found := w.awaitDamage(a); !found[0].Gone {
		t.Errorf("got unexpected damage %+v", found)
	}
	if err := l.Restore(t.Context(), a); !errors.Is(err, cni.ErrNoInterface) {
		t.Errorf("Restore returned %v, want ErrNoInterface", err)
	}
	if err := exec.Command("ip", "link", "show", a.HostInterface).Run(); err == nil {
		t.Error("Restore recreated the interface")
	}
}

func TestRestoreLeavesHealthyVethUnchanged(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	before := run(t, "ip", "neigh") + run(t, "ip", "route") + run(t, "ip", "-6", "route")
	if err := l.Restore(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	if after := run(t, "ip", "neigh") + run(t, "ip", "route") + run(t, "ip", "-6", "route"); after != before {
		t.Errorf("routes and neighbor entries changed from\n%sto\n%s", before, after)
	}
}

// TestRenamedVethIsRestoredWhenRenamedBack checks that a renamed veth counts as missing, and can be restored once it
// has its original name.
func TestRenamedVethIsRestoredWhenRenamedBack(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	w := startWatch(t, l, unix.RTNLGRP_LINK)
	w.drainEvents(a)
	run(t, "ip", "link", "set", a.HostInterface, "down")
	run(t, "ip", "link", "set", a.HostInterface, "name", "renamed")
	for found := w.awaitDamage(a); !found[0].Gone; found = w.awaitDamage(a) {
	}
	run(t, "ip", "link", "set", "renamed", "name", a.HostInterface)
	if found := w.awaitDamage(a); found[0].Gone {
		t.Errorf("got unexpected damage %+v", found)
	}
	if err := errors.Join(l.Restore(t.Context(), a), l.Check(t.Context(), a)); err != nil {
		t.Error(err)
	}
}

// TestPodInterfaceFlapsDoNotTriggerHostSideReads checks that a pod cannot make the agent reread all host-side veths by
// setting its own interface down and up.
func TestPodInterfaceFlapsDoNotTriggerHostSideReads(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	w := startWatch(t, l)
	w.readDamages(a)
	for _, to := range []string{"down", "up", "down", "up"} {
		events, err := linkwatch.Open(watchedGroups()...)
		if err != nil {
			t.Fatal(err)
		}
		runInNetns(t, a.Netns, "ip", "link", "set", "eth0", to)
		ctx, cancel := context.WithTimeout(t.Context(), eventTimeout)
		seen := false
		err = events.Run(ctx, func(m linkwatch.Message) bool {
			if w.watch.isRelevant(m) {
				t.Errorf("%s: a message of type %d triggers a read of all host sides", to, m.Header.Type)
			}
			if m.Header.Type == unix.RTM_NEWLINK && (binary.NativeEndian.Uint32(m.Data[8:])&unix.IFF_LOWER_UP != 0) == (to == "up") {
				seen = true
				time.AfterFunc(50*time.Millisecond, cancel) // wait for the neighbor notifications that follow
			}
			return false
		})
		cancel()
		if err != nil || !seen {
			t.Fatalf("%s: no link notification: %v", to, err)
		}
	}
}

func TestRestoreRejectsNonVethWithSameName(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", "", "10.1.0.2")
	run(t, "ip", "link", "add", a.HostInterface, "type", "bridge")
	t.Cleanup(func() { _ = exec.Command("ip", "link", "del", a.HostInterface).Run() })
	if err := l.Restore(t.Context(), a); err == nil {
		t.Error("restored a bridge")
	}
	if out := run(t, "ip", "route"); strings.Contains(out, "10.1.0.2") {
		t.Error(out)
	}
}
