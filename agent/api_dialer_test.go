package agent

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestAPIDialerFallsBackToEndpoints(t *testing.T) {
	const service, first, second, proxy = "10.96.0.1:443", "192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.9:3128"
	for name, tt := range map[string]struct {
		address, working, silent string
		wantTried                []string
		wantErr                  bool
		wantTime                 time.Duration
	}{
		"the Service works":      {address: service, working: service, wantTried: []string{service}},
		"the Service refuses":    {address: service, working: first, wantTried: []string{service, first}},
		"the Service is silent":  {address: service, working: second, silent: service, wantTried: []string{service, first, second}, wantTime: apiFallbackDelay},
		"nothing works":          {address: service, wantTried: []string{service, first, second}, wantErr: true},
		"a proxy is not avoided": {address: proxy, working: first, wantTried: []string{proxy}, wantErr: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var tried []string
			d := newAPIDialer(service, func() []netip.AddrPort {
				return []netip.AddrPort{netip.MustParseAddrPort(first), netip.MustParseAddrPort(second)}
			})
			d.dial = func(ctx context.Context, _, address string) (net.Conn, error) {
				mu.Lock()
				tried = append(tried, address)
				mu.Unlock()
				switch address {
				case tt.working:
					conn, _ := net.Pipe()
					return conn, nil
				case tt.silent:
					<-ctx.Done()
				}
				return nil, syscall.ECONNREFUSED
			}
			start := time.Now()
			_, err := d.DialContext(t.Context(), "tcp", tt.address)
			if (err != nil) != tt.wantErr || !slices.Equal(tried, tt.wantTried) || time.Since(start) != tt.wantTime {
				t.Errorf("%s: got %v after trying %v for %s, want %+v", name, err, tried, time.Since(start), tt)
			}
		})
	}
}
