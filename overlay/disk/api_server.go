package disk

import "net/netip"

const apiServerFile = "api-server"

type apiServerRecord struct {
	Endpoints []netip.AddrPort `json:"endpoints"`
}

// LoadAPIServer returns the last saved endpoints of the API server, or nil if there are none.
func (d Dir) LoadAPIServer() ([]netip.AddrPort, error) {
	var r apiServerRecord
	if err := d.load(apiServerFile, &r); err != nil {
		return nil, err
	}
	return r.Endpoints, nil
}

// SaveAPIServer stores the endpoints of the API server, for an agent that starts while their EndpointSlice is empty or
// unreadable.
func (d Dir) SaveAPIServer(endpoints []netip.AddrPort) error {
	return d.save(apiServerFile, apiServerRecord{endpoints})
}
