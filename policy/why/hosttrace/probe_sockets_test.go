package hosttrace

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// newRemoteSockets returns the ProbeSockets of a peer of node n1.
func newRemoteSockets() *ProbeSockets {
	s := new(ProbeSockets)
	s.SetNodes([]policy.Node{{Name: "n1", PodCIDRs: kithtest.Prefixes("10.1.0.0/24"), Addresses: kithtest.Addrs("192.0.2.1")}})
	return s
}

func TestProbeSocketsExpireOnAllNodes(t *testing.T) {
	for purpose, stages := range map[socketPurpose][]string{
		forLookup: {"false true true", "false false true", "false false false"},
		forProbe:  {"true false false", "false false false"},
	} {
		synctest.Test(t, func(t *testing.T) {
			remote, client := newRemoteSockets(), netip.MustParseAddrPort("10.1.0.2:65100")
			local := &ProbeSockets{Announce: func(notice []byte) { remote.Receive("n1", notice) }}
			local.register(socketNotice{purpose, []netip.Addr{client.Addr()}, client.Port()})
			for _, want := range stages {
				for _, s := range []*ProbeSockets{local, remote} {
					if got := fmt.Sprint(s.IsProbe(client), s.AwaitsResponse(client), s.IsLookup(client)); got != want {
						t.Errorf("%s: got %s, want %s", purpose, got, want)
					}
				}
				time.Sleep(2 * time.Minute)
			}
		})
	}
}

func TestSocketNoticeCoversOnlyItsPortOnTheSendersIPs(t *testing.T) {
	s := newRemoteSockets()
	s.Receive("n1", []byte(`{"purpose":"probe","ips":["10.1.0.2","192.0.2.1","10.2.0.2"],"port":65100}`))
	s.Receive("unknown", []byte(`{"purpose":"probe","ips":["10.1.0.3"],"port":65100}`))
	for client, want := range map[string]bool{
		"10.1.0.2:65100": true, "192.0.2.1:65100": true,
		"10.1.0.2:65101": false, "192.0.2.1:65101": false, "10.2.0.2:65100": false, "10.1.0.3:65100": false,
	} {
		if got := s.IsProbe(netip.MustParseAddrPort(client)); got != want {
			t.Errorf("%s: got probe %t, want %t", client, got, want)
		}
	}
}
