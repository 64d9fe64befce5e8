package apiwatch

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSourcesOfOneProcessAreCheckedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, _, m := startInformer(t, 3)
		for _, name := range []string{Nodes, Namespaces, NetworkPolicies} {
			time.Sleep(7300 * time.Millisecond)
			go NewInformer(server, Options{Name: name}, func(_, _ any) {}).Run(m.WithContext(t.Context()))
		}
		time.Sleep(4 * minPeriod)
		synctest.Wait()
		states := m.States()
		for _, s := range states {
			if !s.Confirmed.Equal(states[0].Confirmed) || m.IsStale(s) {
				t.Errorf("%s: got a confirmation at %s, want a current one at %s", s.Name, s.Confirmed, states[0].Confirmed)
			}
		}
	})
}
