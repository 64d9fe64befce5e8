package agent

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
)

// oneConnection is a conntrack table that always has one entry.
type oneConnection struct {
	resetcontroller.Conntrack
	entry conntrack.Connection
}

func (o oneConnection) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	do(o.entry, func() conntrack.EntryKey { return conntrack.EntryKey{Attributes: "entry"} })
	return nil
}

func (oneConnection) Delete(names []conntrack.EntryKey) (int, error) { return len(names), nil }

func TestRebootResetsPeersOnlyIfTheNodeUsesKith(t *testing.T) {
	for name, tc := range map[string]struct {
		signingKey, client string
		wantReset          bool
	}{
		"lost pod":                        {claim.SigningKey{1}.String(), "10.244.2.5", true},
		"flannel.1 of an unmigrated node": {"", "10.244.2.0", false},
		"unmigrated pod without a status": {"", "10.244.2.5", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api, peer := newPromptAPIServer("v1.36.0"), newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24")
				peer.Annotations = map[string]string{claim.SigningKeyAnnotation: tc.signingKey}
				peer.Status.NodeInfo.BootID = "first"
				a := newAgentWatching(t.Context(), t, api, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"), peer)
				client, server := netip.AddrPortFrom(netip.MustParseAddr(tc.client), 40000), netip.MustParseAddrPort("10.244.1.5:80")
				var isReset atomic.Bool
				a.policy.denialWatcher = resetcontroller.NewWatcher(resetcontroller.WatcherOptions{
					Log: a.log, PodsConfirmed: time.Now,
					Conntrack: oneConnection{entry: conntrack.Connection{
						ClientIP: client.Addr(), ServerIP: server.Addr(), Client: client, TranslatedClient: client, Dialed: server, Server: server,
						Class: conntrack.TimeoutClass{Protocol: 6, State: 3},
					}},
					Rules: resetcontroller.Rules{
						Enforcer: a.policy.enforcer, WithheldIPs: a.policy.input.WithheldIPs, OwnIPs: func() ([]netip.Addr, error) { return nil, nil },
					},
					CatchUp:   func(context.Context, []identity.PodKey) error { return nil },
					IsProxied: func(reset.Socket) bool { return false },
					Reset:     func(_ reset.Cause, ends []reset.End) { isReset.CompareAndSwap(false, len(ends) > 0) },
				})
				a.policy.enforcer.MarkSynced()
				go a.policy.denialWatcher.Run(t.Context())
				go a.watchNodes(t.Context())
				time.Sleep(time.Second)

				peer.Status.NodeInfo.BootID = "second"
				api.writeNode(t, watch.Modified, peer)
				time.Sleep(time.Minute)
				if got := isReset.Load(); got != tc.wantReset {
					t.Errorf("got reset=%t, want %t", got, tc.wantReset)
				}
			})
		})
	}
}
