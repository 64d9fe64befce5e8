package engine

import (
	"context"
	"log/slog"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

func TestDeniedReadKeepsTheClusterRangesThatAreInUse(t *testing.T) {
	known := overlay.ClusterAddresses{
		PodRanges: kithtest.Prefixes("10.244.0.0/16"), ServiceCIDRs: kithtest.Prefixes("10.96.0.0/16"),
		APIServers: kithtest.Addrs("192.0.2.1"), APIServerPorts: []uint16{7443},
	}
	withoutPods := known
	withoutPods.PodRanges = nil
	denied := overlay.ClusterAddresses{Incomplete: true}
	for name, tt := range map[string]struct {
		podCIDR    string
		read, want overlay.ClusterAddresses
	}{
		"denied":                      {"10.244.1.0/24", denied, known},
		"denied, and an unused range": {"10.50.1.0/24", denied, withoutPods},
		"complete, and empty":         {podCIDR: "10.244.1.0/24"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := NewPodCIDRBoundsTracker(slog.New(slog.DiscardHandler), "n1", nil, func() ([]overlay.ReservedRange, error) { return nil, nil })
			b.SetCluster(known)
			nodes := &countingWatch{nodes: []overlay.Node{{Name: "n1", RequestedPodCIDRs: kithtest.Prefixes(tt.podCIDR)}}}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := b.Run(ctx, nodes, func(context.Context) (overlay.ClusterAddresses, error) { return tt.read, nil })
			if err != nil || !reflect.DeepEqual(b.cluster, tt.want) {
				t.Errorf("%s: got %v and the error %v, want %v", name, b.cluster, err, tt.want)
			}
		})
	}
}

// A starting API server denies requests until it has loaded the roles.
func TestDeniedReadIsRepeatedSoonAndCountsOnlyIfItLasts(t *testing.T) {
	for _, tt := range []struct{ deniedFor, want time.Duration }{{0, 0}, {time.Second, 2 * time.Second}, {time.Hour, 62 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			b, start := NewPodCIDRBoundsTracker(slog.New(slog.DiscardHandler), "n1", nil, func() ([]overlay.ReservedRange, error) { return nil, nil }), time.Now()
			go b.Run(t.Context(), &countingWatch{}, func(context.Context) (overlay.ClusterAddresses, error) {
				return overlay.ClusterAddresses{Incomplete: time.Since(start) < tt.deniedFor}, nil
			})
			for synctest.Wait(); !b.HasRead(); synctest.Wait() {
				time.Sleep(time.Second)
			}
			if got := time.Since(start); got != tt.want {
				t.Errorf("denied for %s: got a result after %s, want %s", tt.deniedFor, got, tt.want)
			}
		})
	}
}
