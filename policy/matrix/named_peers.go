package matrix

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// APIServerEndpoint returns the endpoint for the API server of c. As a destination, it treats TCP port 443 as the port
// of the Service default/kubernetes, and its verdict is a denial if any of the Service's endpoints is denied.
func APIServerEndpoint(c policy.Cluster) Endpoint {
	e := Endpoint{Name: "api-server", apiServer: c.APIServer}
	for _, endpoint := range c.APIServer {
		e.Addresses = append(e.Addresses, endpoint.Addr())
	}
	return e
}

// DomainEndpoint returns the endpoint for an external host. As a destination, it assumes that the source has resolved
// name to a placeholder IP, which no network routes.
func DomainEndpoint(name policy.Domain) Endpoint {
	return Endpoint{Name: string(name), Addresses: []netip.Addr{netip.MustParseAddr("192.0.0.12"), netip.MustParseAddr("100::12")}, domain: name}
}

// IsAPIServer reports whether e comes from APIServerEndpoint.
func (e Endpoint) IsAPIServer() bool { return e.apiServer != nil }

// IsDomain reports whether e comes from DomainEndpoint.
func (e Endpoint) IsDomain() bool { return e.domain != "" }

// apiServerCell returns the cell for f, whose source or destination is the API server. The cell is that of the first
// endpoint whose verdict is a denial, if there is one. Its flow keeps the port of f.
func (m *Matrix) apiServerCell(from, to *Endpoint, f policy.Flow) (cell Cell) {
	for _, endpoint := range slices.Concat(from.apiServer, to.apiServer) {
		if endpoint.Addr().Is4() != f.Source.Is4() {
			continue
		}
		actual := f
		if !to.IsAPIServer() {
			actual.Source = endpoint.Addr()
		} else if actual.Destination = endpoint.Addr(); f.Protocol == identity.TCP && f.Port == policy.APIServicePort {
			actual.Port = endpoint.Port()
		}
		if next := m.newCell(from, to, actual); cell.From == nil || cell.Allowed && !next.Allowed {
			cell = next
		}
	}
	cell.Flow.Port = f.Port
	return cell
}
