package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/reset"
)

func TestRecordOfResetHasTheClientAsItsSource(t *testing.T) {
	client, server := netip.MustParseAddrPort("10.244.1.5:4000"), netip.MustParseAddrPort("10.244.2.7:5432")
	compiler := compiletest.CompilerOf(compiletest.Input{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods:       []identity.Pod{{Namespace: "shop", Name: "web", Addresses: []netip.Addr{client.Addr()}}},
	})
	for want, n := range map[string]reset.Notice{
		"shop/web → 10.244.2.7:5432 TCP  reset sent to the client: denied": {
			End: reset.End{Socket: reset.Socket{Local: client, Remote: server}, IsClient: true}, Cause: reset.PolicyDenied,
		},
		// The recorder must recognize this cause, and not blame the pod that has the IP now.
		"10.244.1.5 → 10.244.2.7:5432 TCP  reset sent to the server: pod-deleted": {
			End: reset.End{Socket: reset.Socket{Local: server, Remote: client}}, Cause: reset.PodDeleted,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			pc := &policyComponent{flowObserver: observe.New(observe.Options{
				Log: slog.New(slog.DiscardHandler), Memory: 8 << 20, CheckLogging: func() error { return nil },
				ReadDenied:   func(ctx context.Context, _ func([]flow.KernelEvent, uint64)) error { <-ctx.Done(); return nil },
				WithCompiler: func(_ context.Context, question func(*compile.Compiler)) error { question(compiler); return nil },
			})}
			pc.recordReset(n)
			go func() { _ = pc.flowObserver.Run(t.Context()) }()
			synctest.Wait()
			var got []string
			err := pc.flowObserver.Read(t.Context(), flow.Query{Resets: true}, func(all []flow.Record) error {
				for _, r := range all {
					got = append(got, r.String()[len(flow.TimeLayout)+2:])
				}
				return nil
			})
			if err != nil || !slices.Equal(got, []string{want}) {
				t.Errorf("got %q (%v), want %q", got, err, want)
			}
		})
	}
}
