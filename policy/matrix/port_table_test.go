package matrix_test

import (
	"math/big"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy/matrix"
	"github.com/kithnet/kith/policy/random"
)

func TestPortTableAgreesWithCells(t *testing.T) {
	for seed := range testscale.Seeds(t, 20) {
		r := random.New(seed)
		c := random.Cluster(r)
		c.DNSAnswers = nil
		addEdgeCases(r, &c)
		endpoints := append(allEndpoints(c), matrix.APIServerEndpoint(c), matrix.DomainEndpoint("example.com"))
		endpoints[0].ReplicaAddresses = endpoints[1].Addresses
		ports := matrix.Ports(c)
		for _, number := range []uint16{1, 443, 6443} {
			ports = append(ports, matrix.Port{Protocol: identity.TCP, Number: number})
		}
		checkPortTable(t, seed, matrix.New(c), endpoints, ports)
	}
}

func checkPortTable(t *testing.T, seed uint64, m *matrix.Matrix, endpoints []matrix.Endpoint, ports []matrix.Port) {
	t.Helper()
	table := m.PortTable(ports)
	var allowed, denied big.Int
	for _, from := range endpoints {
		for _, to := range endpoints {
			table.PairVerdicts(&from, &to, &allowed, &denied)
			for i, port := range ports {
				var want [2]bool
				if cells := m.PairCells(&from, &to, port); len(cells) == 1 {
					want = [2]bool{cells[0].Allowed, !cells[0].Allowed}
				}
				if got := [2]bool{allowed.Bit(i) == 1, denied.Bit(i) == 1}; got != want {
					t.Fatalf("seed %d, %s to %s on %s: got allowed and denied %v, want %v", seed, from.Name, to.Name, port, got, want)
				}
			}
		}
	}
}
