//go:build kernel

package wireguard_test

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest/reversepathtest"
)

func TestEgressGatewayPassesReversePathChecks(t *testing.T) {
	l := newEgressNetwork(t)
	l.startEgressServer()
	l.source.routeByDefault(router4, router6)
	for _, n := range l.nodes {
		l.writeTable(n, l.rulesOf(n))
	}
	for _, form := range reversepathtest.Compatible() {
		t.Run(form.Name, func(t *testing.T) {
			for _, n := range l.nodes {
				form.Install(t, n.netnsFD)
			}
			for _, ip := range serverIPs() {
				conn, err := l.dialServer(ip, testTimeout)
				if err != nil {
					t.Fatal(err)
				}
				conn.Close()
			}
		})
	}
}
