package apiwatch

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/paging"
)

// startInformer runs an Informer on a server with 100 objects, in a cluster of the given size.
func startInformer(t *testing.T, nodes int) (*modelServer, *Informer, *Monitor) {
	server, m := &modelServer{}, &Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return nodes }}
	for i := range 100 {
		server.write(watch.Added, strconv.Itoa(i))
	}
	informer := NewInformer(server, Options{Name: Pods}, func(_, _ any) {})
	go informer.Run(m.WithContext(t.Context()))
	synctest.Wait()
	return server, informer, m
}

func storeDigest(i *Informer) string {
	var d Digest
	for _, object := range i.List() {
		d.Put(object.(metav1.Object))
	}
	return d.String()
}

func TestSourceFollowsServerDespiteDeadWatch(t *testing.T) {
	for name, fault := range map[string]func(*modelServer){
		"restore":                    func(s *modelServer) { s.log = s.log[:10]; s.restart() },
		"restore without a restart":  func(s *modelServer) { s.log = s.log[:10] },
		"restore that has overtaken": func(s *modelServer) { s.log = append(s.log[:10], make([]watch.Event, 500)...); s.restart() },
		"hanging watch":              func(s *modelServer) { s.faults.hangs = true },
		"dropped events":             func(s *modelServer) { s.faults.dropsEvents = true },
		"refused watch": func(s *modelServer) {
			s.faults.watchErr = apierrors.NewForbidden(corev1.Resource("pods"), "", errors.New("no"))
			s.restart()
		},
	} {
		for phase := time.Duration(0); phase < minPeriod; phase += 2500 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				server, informer, m := startInformer(t, 3)
				time.Sleep(phase)
				server.do(func() { fault(server) })
				for round := range 4 {
					server.write(watch.Modified, "9")
					server.write(watch.Deleted, strconv.Itoa(round))
					time.Sleep(45 * time.Second)
					if s, want := informer.State(), server.digest(); s.Digest != want || storeDigest(informer) != want || m.IsStale(s) {
						t.Fatalf("%s after %s, change %d: got %+v, want the current digest %s", name, phase, round, s, want)
					}
				}
			})
		}
	}
}

func TestWorkingWatchIsConfirmedWithoutLists(t *testing.T) {
	for _, nodes := range []int{3, 1000} {
		synctest.Test(t, func(t *testing.T) {
			server, informer, m := startInformer(t, nodes)
			for range 1000 {
				time.Sleep(time.Second)
				if s := informer.State(); m.IsStale(s) || time.Since(s.Confirmed) > m.pace().period(s)+confirmationLead {
					t.Fatalf("%d nodes: got %+v at %s, want a recent confirmation", nodes, s, time.Now())
				}
			}
			server.do(func() {
				if server.fullLists != 1 {
					t.Errorf("%d nodes: got %d lists, want 1", nodes, server.fullLists)
				}
			})
		})
	}
}

func TestExpiredWatchIsAWarningOnlyIfAListDoesNotHelp(t *testing.T) {
	for name, c := range map[string]struct {
		server *modelServer
		want   int
	}{
		"the cache starts after the first list": {&modelServer{oldest: 2}, 0},
		"every watch expires":                   {&modelServer{oldest: 1e6}, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			m := &Monitor{Log: slog.New(slog.NewTextHandler(&log, nil)), NodeCount: func() int { return 3 }}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			NewInformer(c.server, Options{Name: Pods}, func(_, _ any) {}).Run(m.WithContext(ctx))
			if got := strings.Count(log.String(), "level=WARN"); got != c.want || c.server.fullLists < 2 {
				t.Errorf("%s: got %d warnings and %d lists, want %d and a second list:\n%s", name, got, c.server.fullLists, c.want, &log)
			}
		})
	}
}

func TestLargeClusterWithoutBookmarksIsListedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, m := startInformer(t, 100)
		server.do(func() { server.faults.noBookmarks = true })
		for i := range 4000 {
			server.write(watch.Added, strconv.Itoa(i))
		}
		for range 500 {
			if time.Sleep(time.Second); m.IsStale(informer.State()) {
				t.Fatalf("got the stale state %+v, want a checked one", informer.State())
			}
		}
		server.do(func() {
			if server.fullLists < 3 || server.fullLists > 4 {
				t.Errorf("got %d lists in 500 s, want the first and one per 200 s", server.fullLists)
			}
		})
	})
}

// TestNodesDoNotListAtOnce gives 50 of 5,000 nodes the same fault at the same time, and counts their lists in each
// fifth of the time over which the lists should spread.
func TestNodesDoNotListAtOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		faults  serverFaults
		objects int
		spread  time.Duration
	}{
		"expired version":   {serverFaults{watchErr: apierrors.NewResourceExpired("too old")}, 50, maxPeriod / relistPeriodDivisor},
		"interrupted watch": {serverFaults{}, 100, 250 * time.Second},
		"no bookmarks":      {serverFaults{noBookmarks: true}, 600, 1500 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			var servers []*modelServer
			for range 50 {
				server, _ := startLargeInformer(t, tt.objects, tt.faults)
				if tt.faults == (serverFaults{}) {
					server.do(func() { server.restarts++ })
				}
				servers = append(servers, server)
			}
			for fifth := 0; len(servers) > 0; fifth++ {
				time.Sleep(tt.spread / 5)
				waiting := len(servers)
				servers = slices.DeleteFunc(servers, func(s *modelServer) (listed bool) {
					s.do(func() { listed = s.fullLists > 1 })
					return listed
				})
				if listed := waiting - len(servers); listed > 30 || fifth > 6 {
					t.Fatalf("%s: got %d lists in fifth %d, want about 10 in each of the first five", name, listed, fifth)
				}
			}
		})
	}
}

// startLargeInformer runs an Informer in a cluster of 5,000 nodes, on a server that has faults from the start.
func startLargeInformer(t *testing.T, objects int, faults serverFaults) (*modelServer, *Informer) {
	server, m := &modelServer{faults: faults}, &Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return 5000 }}
	for i := range objects {
		server.write(watch.Added, strconv.Itoa(i))
	}
	informer := NewInformer(server, Options{Name: Pods}, func(_, _ any) {})
	go informer.Run(m.WithContext(t.Context()))
	synctest.Wait()
	return server, informer
}

// The 410 of a restarted API server is not a sign of overload, so only the spread of the lists delays a node.
func TestWatchResumesSoonAfterRestartOfLargeCluster(t *testing.T) {
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			server, informer, m := startInformer(t, 1000)
			server.do(func() {
				server.faults = serverFaults{listErr: syscall.ECONNREFUSED, watchErr: syscall.ECONNREFUSED}
				server.restart()
			})
			time.Sleep(30 * time.Second)
			server.write(watch.Deleted, "1")
			server.do(func() { server.faults, server.oldest = serverFaults{}, len(server.log) })
			limit := maxRetryDelay + m.pace().listSpread(100)
			time.Sleep(limit)
			if informer.State().Digest != server.digest() {
				t.Fatalf("got outdated objects %v after the restart, want the current ones", limit)
			}
		})
	}
}

func TestRestoreIsNoticedDespiteFailedVersionCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 1000, serverFaults{failingChecks: 1})
		server.do(func() { server.log = server.log[:10]; server.restart() })
		time.Sleep(10 * time.Second)
		server.do(func() { server.log = append(server.log, make([]watch.Event, 2000)...) })
		time.Sleep(maxPeriod / relistPeriodDivisor)
		if informer.State().Digest != server.digest() {
			t.Error("got outdated objects, want the restored ones")
		}
	})
}

func TestStoreIsStaleWhileListAfterInterruptionFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, m := startInformer(t, 3)
		server.do(func() {
			server.faults.fullListErr = apierrors.NewServiceUnavailable("busy")
			server.log = append(server.log[:10], make([]watch.Event, 500)...)
			server.restart()
		})
		time.Sleep(10 * time.Minute)
		if !m.IsStale(informer.State()) {
			t.Error("got a confirmed store, want a stale one")
		}
		server.do(func() { server.faults = serverFaults{} })
		time.Sleep(minPeriod + time.Second)
		if informer.State().Digest != server.digest() {
			t.Error("got outdated objects a period after lists work again, want the restored ones")
		}
	})
}

func TestInterruptedWatchIsConfirmedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 1000, serverFaults{})
		time.Sleep(maxPeriod / 2)
		interrupted := time.Now()
		server.do(func() { server.restarts++ })
		time.Sleep(staleMargin)
		if got := informer.State().Confirmed; got.Before(interrupted) {
			t.Errorf("got a confirmation at %v, want one after %v", got, interrupted)
		}
	})
}

func TestThrottledWatchCausesNoList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, _, _ := startInformer(t, 3)
		server.do(func() { server.faults.watchErr = apierrors.NewTooManyRequests("busy", 1) })
		time.Sleep(minPeriod + 10*time.Second)
		server.do(func() {
			if server.fullLists != 1 {
				t.Errorf("got %d lists, want only the first", server.fullLists)
			}
		})
	})
}

func TestSourceKeepsObjectsDuringOutageAndResumesSoon(t *testing.T) {
	for outage := minPeriod + staleMargin + time.Second; outage < 5*time.Minute; outage += 17 * time.Second {
		synctest.Test(t, func(t *testing.T) {
			server, informer, m := startInformer(t, 3)
			before := server.digest()
			server.do(func() {
				server.faults = serverFaults{listErr: syscall.ECONNREFUSED, watchErr: syscall.ECONNREFUSED}
				server.restart()
			})
			server.write(watch.Deleted, "1")
			time.Sleep(outage)
			if s := m.States()[0]; !m.IsStale(s) || !errors.Is(s.Err, syscall.ECONNREFUSED) || storeDigest(informer) != before {
				t.Fatalf("during the outage: got %+v, want the earlier objects, stale, with the error", s)
			}
			server.do(func() { server.faults = serverFaults{} })
			time.Sleep(maxRetryDelay)
			if s := informer.State(); m.IsStale(s) || s.Digest != server.digest() {
				t.Errorf("after an outage of %s: got %+v, want the current objects", outage, s)
			}
		})
	}
}

func TestHistoryContainsOnlyStatesSinceItsList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, _, _ := startInformer(t, 3)
		want := map[string]bool{server.digest(): false}
		server.write(watch.Modified, "1")
		history, err := RecordHistory(t.Context(), server, "")
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range []watch.EventType{watch.Modified, watch.Deleted, watch.Added, watch.Modified} {
			want[server.digest()] = true
			server.write(kind, "2")
		}
		time.Sleep(2 * time.Second)
		for digest, wanted := range want {
			if got, err := history.Contains(digest); got != wanted || err != nil {
				t.Errorf("digest %s: got %t and %v, want %t", digest, got, err, wanted)
			}
		}
		server.do(func() { server.restart() })
		time.Sleep(2 * time.Second)
		if _, err := history.Contains("other"); err == nil {
			t.Error("got a definite answer after the watch ended, want an error")
		}
	})
}

func TestDigestIsStableAcrossReleases(t *testing.T) {
	var d Digest
	d.Put(&metav1.ObjectMeta{Name: "a", UID: "u", ResourceVersion: "7"})
	if want := "3b771fa94ad30678"; d.String() != want {
		t.Errorf("got %s, want %s", d.String(), want)
	}
}

// threePageServer serves three pages of one pod each.
type threePageServer struct {
	paging.Resource[*corev1.PodList]
	expiredToken string // a continue token to reject as expired
	steps        []string
}

func (p *threePageServer) List(_ context.Context, o metav1.ListOptions) (*corev1.PodList, error) {
	p.steps = append(p.steps, "list "+o.FieldSelector)
	if p.expiredToken != "" && o.Continue == p.expiredToken {
		return nil, apierrors.NewResourceExpired("compacted")
	}
	n, _ := strconv.Atoi(o.Continue)
	page := &corev1.PodList{Items: []corev1.Pod{{ObjectMeta: metav1.ObjectMeta{Name: strconv.Itoa(n)}}}}
	if n < 2 {
		page.Continue = strconv.Itoa(n + 1)
	}
	return page, nil
}

func TestListTransformsEachPageBeforeFetchingNext(t *testing.T) {
	server := &threePageServer{}
	informer := NewInformer(server, Options{FieldSelector: "x=y", Transform: func(object any) (any, error) {
		server.steps = append(server.steps, "transform")
		return paging.NewCompact(object.(*corev1.Pod), 0), nil
	}}, func(_, _ any) {})
	listed, err := informer.fetch(t.Context())
	if want := slices.Repeat([]string{"list x=y", "transform"}, 3); err != nil || !slices.Equal(server.steps, want) || len(listed.objects) != 3 {
		t.Errorf("got %v, the steps %v and %d objects, want %v and 3", err, server.steps, len(listed.objects), want)
	}
}

// With a partial list of policies, the node would allow traffic that the missing policies deny.
func TestPartialListIsNotStored(t *testing.T) {
	informer := NewInformer(&threePageServer{expiredToken: "2"}, Options{}, func(_, _ any) {})
	informer.monitor = monitorOf(t.Context())
	informer.list(t.Context())
	if err := informer.State().Err; !apierrors.IsResourceExpired(err) || informer.HasSynced() || len(informer.List()) > 0 {
		t.Errorf("got %v and %d objects, want an expired resource version and none", err, len(informer.List()))
	}
}
