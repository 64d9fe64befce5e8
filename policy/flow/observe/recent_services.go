package observe

import (
	"net/netip"

	"github.com/kithnet/kith/policy/flow"
)

// recentServicesPerGeneration is the number of connections that recentServices remembers at least.
const recentServicesPerGeneration = 1024

// recentServices remembers the original destinations of the newest connections that local pods made to Services. Only
// the client's node translates the address, so the node that denies such a connection cannot name the Service in its
// denial notice. The zero value is ready to use.
type recentServices struct {
	current, previous map[flow.Connection]netip.AddrPort // the key's Service is unset
}

func (r *recentServices) add(c flow.Connection) {
	service := c.Service
	c.Service = netip.AddrPort{}
	if !service.IsValid() {
		// A direct connection erases the entry, because it may reuse the source port of an earlier connection to a
		// Service.
		delete(r.current, c)
		delete(r.previous, c)
		return
	}
	if r.current == nil || len(r.current) >= recentServicesPerGeneration {
		r.previous, r.current = r.current, map[flow.Connection]netip.AddrPort{}
	}
	r.current[c] = service
}

// lookup returns the original destination of c, or the zero value if it is unknown or was not translated.
func (r *recentServices) lookup(c flow.Connection) netip.AddrPort {
	if service, found := r.current[c]; found {
		return service
	}
	return r.previous[c]
}
