//go:build kernel

package kernel

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

// readLog reads the firewall's log until the test ends. has reports whether "PREFIX CLIENT DIALED" was logged.
func (l *lab) readLog() (has func(line string) bool) {
	var logged sync.Map
	var reader sync.WaitGroup
	l.Cleanup(reader.Wait)
	reader.Go(func() {
		kithtest.InNamespace(l, l.node, func() {
			l.must(l.table.ReadLog(l.Context(), func(all []flow.KernelEvent, _ uint64) {
				for _, e := range all {
					logged.Store(fmt.Sprint(e.Prefix, " ", e.Source.Addr(), " ", cmp.Or(e.Service, e.Destination)), true)
				}
			}))
		})
	})
	return func(line string) bool { _, found := logged.Load(line); return found }
}

// send sends the first packet of c once, without creating a server.
func (l *lab) send(c nodefirewall.Connection) {
	l.nextPort++
	client := l.bind(c.Protocol, netip.AddrPortFrom(c.Client, l.nextPort))
	defer unix.Close(client)
	if err := unix.Connect(client, sockaddr(c.Dialed)); err != unix.EINPROGRESS {
		l.must(err)
		unix.Write(client, []byte{0})
	}
}

//kith:guest
func TestNodeFirewallRecordsFollowListenersWithoutSocketExpression(t *testing.T) {
	l := newLab(t)
	l.enforce(firewalltest.NodeFirewall(t, "closed", ""))
	var rules strings.Builder
	if l.must(l.table.Print(t.Context(), &rules)); strings.Contains(rules.String(), "socket") {
		t.Error("got a rule that needs CONFIG_NFT_SOCKET, want none")
	}
	has := l.readLog()
	kithtest.Eventually(t, "the log is read", func() bool {
		l.send(dial(outsideHosts()[0], nodeIPs, identity.UDP, 1))
		return has("deny_unserved 192.0.2.9 192.0.2.1:1")
	})
	expectOnePacket := func(client netip.Addr, prefix string) {
		time.Sleep(maxListenersAge)
		c := dial(client, nodeIPs, identity.UDP, 5000)
		l.send(c)
		want := fmt.Sprint(prefix, " ", client, " ", c.Dialed)
		kithtest.Eventually(t, want, func() bool { return has(want) })
	}
	server := l.bind(identity.UDP, netip.AddrPortFrom(nodeIPs[0], 5000))
	expectOnePacket(outsideHosts()[0], "deny_served")
	expectOnePacket(outsideHosts()[1], "deny_unserved") // the server has no IPv6 socket
	unix.Close(server)
	expectOnePacket(outsideHosts()[0], "deny_unserved")
}

func TestNodeFirewallCountersFollowListenersWithoutTheLog(t *testing.T) {
	l := newLab(t)
	l.enforce(firewalltest.NodeFirewall(t, "closed", ""))
	awaitTarget := func(target flow.FirewallTarget) {
		count := func() uint64 {
			counts, err := l.table.Counts()
			l.must(err)
			return counts[nodefirewall.Denial{Target: target}]
		}
		before := count()
		kithtest.Eventually(t, "a packet counts as "+string(target), func() bool {
			l.send(dial(outsideHosts()[0], nodeIPs, identity.UDP, 5000))
			return count() > before
		})
	}
	server := l.bind(identity.UDP, netip.AddrPortFrom(nodeIPs[0], 5000))
	awaitTarget(flow.TargetServed)
	unix.Close(server)
	awaitTarget(flow.TargetUnserved)
}
