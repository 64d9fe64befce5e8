package engine

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// TestUnusedKubeadmPodRangeIsIgnored checks that kubeadm's pod range is not enforced if the nodes' CIDRs are not
// allocated from it.
func TestUnusedKubeadmPodRangeIsIgnored(t *testing.T) {
	configured := overlay.ClusterAddresses{PodRanges: kithtest.Prefixes("10.244.0.0/16"), ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12")}
	for name, tt := range map[string]struct {
		cidrs        []string
		wantEnforced bool
	}{
		"most pod CIDRs are inside the range":     {[]string{"10.244.1.0/24", "10.244.2.0/24", "8.8.8.0/24"}, true},
		"the local pod CIDR is outside the range": {[]string{"10.1.1.0/24", "10.244.2.0/24", "10.244.3.0/24"}, true},
		"most pod CIDRs are outside the range":    {[]string{"10.244.1.0/24", "10.1.2.0/24", "10.1.3.0/24"}, false},
		"every node has a CIDR outside the range": {[]string{"10.244.1.0/24 10.1.1.0/24", "10.244.2.0/24 10.1.2.0/24"}, false},
		"the range lacks a local IP family":       {[]string{"10.244.1.0/24 fd00:1::/64", "10.244.2.0/24"}, false},
		"the range lacks a peer's IP family":      {[]string{"10.244.1.0/24", "10.244.2.0/24 fd00:2::/64"}, true},
		"no pod CIDRs yet":                        {nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			var nodes []overlay.Node
			for i, cidr := range tt.cidrs {
				nodes = append(nodes, overlay.Node{Name: fmt.Sprint("n", i+1), RequestedPodCIDRs: kithtest.Prefixes(strings.Fields(cidr)...)})
			}
			got := dropUnusedPodRange(configured, "n1", nodes)
			if enforced := len(got.PodRanges) > 0; enforced != tt.wantEnforced || len(got.ServiceCIDRs) != 1 {
				t.Errorf("got unexpected ranges %v", got)
			}
		})
	}
}

// rangeLab runs PodCIDRBoundsTracker for the node n1 in a cluster whose podSubnet and Nodes a test changes.
type rangeLab struct {
	countingWatch
	bounds *PodCIDRBoundsTracker

	mu        sync.Mutex
	podSubnet string
	reads     int
}

func startRangeLab(t *testing.T) *rangeLab {
	l := &rangeLab{podSubnet: "10.244.0.0/21"}
	for i := range 3 {
		l.setNode(i, fmt.Sprintf("10.244.%d.0/24", i))
	}
	l.bounds = NewPodCIDRBoundsTracker(slog.New(slog.DiscardHandler), "n1", nil, func() ([]overlay.ReservedRange, error) { return nil, nil })
	go l.bounds.Run(t.Context(), l, func(context.Context) (overlay.ClusterAddresses, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.reads++
		return overlay.ClusterAddresses{PodRanges: kithtest.Prefixes(l.podSubnet)}, nil
	})
	time.Sleep(time.Minute)
	return l
}

func (l *rangeLab) List() []overlay.Node {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.nodes)
}

func (l *rangeLab) setNode(i int, cidr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = append(l.nodes[:i], overlay.Node{Name: fmt.Sprint("n", i+1), RequestedPodCIDRs: kithtest.Prefixes(cidr)})
	l.Touch()
}

func (l *rangeLab) setPodSubnet(podSubnet string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.podSubnet = podSubnet
}

func (l *rangeLab) readCount() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reads
}

func (l *rangeLab) wantRange(t *testing.T, want string) {
	t.Helper()
	synctest.Wait()
	if got := l.bounds.Get().PodRanges; !slices.Equal(got, kithtest.Prefixes(want)) {
		t.Errorf("got the range %v, want %s", got, want)
	}
}

func TestNodeOutsideTheRangeCausesAReadAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startRangeLab(t)
		l.setNode(3, "10.244.7.0/24")
		time.Sleep(30 * time.Minute)
		if got := l.readCount(); got != 1 {
			t.Errorf("got %d reads with all Nodes inside the range, want 1", got)
		}
		l.setPodSubnet("10.244.0.0/16")
		l.setNode(4, "10.244.8.0/24")
		l.wantRange(t, "10.244.0.0/16")
	})
}

func TestRangeThatIsCorrectedAfterTheJoinIsReadSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startRangeLab(t)
		l.setNode(3, "10.244.8.0/24")
		time.Sleep(10 * time.Minute)
		l.setPodSubnet("10.244.0.0/16")
		time.Sleep(20 * time.Second)
		l.wantRange(t, "10.244.0.0/16")
	})
}

func TestKubeletCannotFloodTheAPIServerWithReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startRangeLab(t)
		for i := range 200 {
			l.setNode(3, fmt.Sprintf("10.1.%d.0/24", i))
			time.Sleep(100 * time.Millisecond)
		}
		if got, want := l.readCount(), 12; got > want {
			t.Errorf("got %d reads in 20 s, want at most %d", got, want)
		}
	})
}
