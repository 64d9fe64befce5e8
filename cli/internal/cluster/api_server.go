package cluster

import (
	"context"
	"errors"
	"net/netip"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
)

// APIServerAddresses returns the endpoints of the Service default/kubernetes.
func (c *Client) APIServerAddresses(ctx context.Context) (all []netip.AddrPort, err error) {
	slice, err := apiendpoints.Get(ctx, c.API)
	if errors.Is(err, apiendpoints.ErrNoSlice) {
		return nil, nil // the API server does not create it with --endpoint-reconciler-type=none
	} else if err != nil {
		return nil, err
	}
	for _, endpoint := range slice.Endpoints {
		for _, address := range endpoint.Addresses {
			if ip, err := netip.ParseAddr(address); err == nil && len(slice.Ports) > 0 && slice.Ports[0].Port != nil {
				all = append(all, netip.AddrPortFrom(ip, uint16(*slice.Ports[0].Port)))
			}
		}
	}
	return all, nil
}
