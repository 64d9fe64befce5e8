package apiwatch

import (
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/watch"
)

func TestRequestedCheckConfirmsWithinSecondsWithoutAList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, monitor := startInformer(t, 1000)
		time.Sleep(10 * time.Second)
		requested := time.Now()
		monitor.Check()
		time.Sleep(2 * time.Second)
		if got := informer.State().Confirmed; got.Before(requested) {
			t.Errorf("got a confirmation from %v before the request, want a later one", requested.Sub(got))
		}
		server.do(func() {
			if server.fullLists != 1 {
				t.Errorf("got %d lists, want only the first", server.fullLists)
			}
		})
	})
}

func TestRequestedCheckWaitsForChangesThatCancelOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, monitor := startInformer(t, 1000)
		time.Sleep(10 * time.Second)
		server.do(func() { server.faults.hangs = true })
		server.write(watch.Added, "brief")
		server.write(watch.Deleted, "brief")
		requested := time.Now()
		monitor.Check()
		time.Sleep(5 * time.Second)
		if !informer.State().Confirmed.Before(requested) {
			t.Error("got a confirmation while two changes were on their way, want none")
		}
		server.do(func() { server.faults.hangs = false })
		time.Sleep(2 * time.Second)
		if informer.State().Confirmed.Before(requested) {
			t.Error("got no confirmation after the changes have arrived, want one")
		}
	})
}
