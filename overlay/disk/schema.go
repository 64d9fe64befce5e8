package disk

import (
	"net/netip"
	"time"

	"github.com/kithnet/kith/overlay"
)

// The record types define version 1 of the JSON state files. They contain no domain types, so that changing a domain
// type cannot change a file format. Every release rejects files of any other version, so raising the version would
// break rollbacks. Add only optional fields, and never change the meaning of an existing field. testdata holds the
// files of every release.
type (
	claimRecord struct {
		UID    string `json:"UID"`
		Signed []byte `json:"Sealed"`
	}
	presharedRecord struct {
		Local    [32]byte `json:"Own"`
		Remote   [32]byte `json:"Other"`
		Key      []byte   `json:"Key"`
		Sequence uint64   `json:"Number"`
	}
	meshRecord struct {
		Nodes          []nodeRecord   `json:"Nodes"`
		GossipKeys     [][]byte       `json:"GossipKeys"`
		APIServerPorts []uint16       `json:"ServerPorts,omitempty"`
		JoinedUID      *string        `json:"JoinedUID,omitempty"`
		APIServers     []netip.Addr   `json:"APIServers,omitempty"`
		ProxyRanges    []netip.Prefix `json:"ProxyRanges,omitempty"`
		LoadBalancers  []netip.Addr   `json:"LoadBalancers,omitempty"`
	}
	nodeRecord struct {
		Name              string            `json:"Name"`
		UID               string            `json:"UID"`
		Created           time.Time         `json:"Created"`
		RequestedPodCIDRs []netip.Prefix    `json:"Requested"`
		PodCIDRs          []netip.Prefix    `json:"PodCIDRs"`
		InternalIPs       []netip.Addr      `json:"InternalIPs"`
		ExternalIPs       []netip.Addr      `json:"ExternalIPs"`
		EndpointIPs       []netip.Addr      `json:"Reached"`
		InterfaceIPs      []netip.Addr      `json:"Own"`
		LostIPs           []netip.Addr      `json:"Lost,omitempty"`
		Addresses         []netip.Addr      `json:"Addresses"`
		UnverifiedIPs     []netip.Addr      `json:"Stated"`
		Labels            map[string]string `json:"Labels"`
		SigningKey        string            `json:"SigningKey"`
		Claim             string            `json:"Claim"`
		KeyPinned         bool              `json:"KeyHeld"`

		NodeTraffic  string `json:"NodeTraffic,omitempty"`
		Endpoint     string `json:"Endpoint,omitempty"`
		Hub          string `json:"Hub,omitempty"`
		NATEndpoints string `json:"NATEndpoints,omitempty"`

		EgressAddresses string `json:"EgressAddresses,omitempty"`
		// The remaining fields are not stored, because their users wait for the API server.
		EgressFailures string       `json:"-"`
		SecondaryIPs   []netip.Addr `json:"-"`
		Unschedulable  bool         `json:"-"`
		BootID         string       `json:"-"`
	}
)

// newMeshRecord returns the stored form of c. It converts each overlay.Node directly to a nodeRecord, so that adding a
// field to overlay.Node is a compile error here. The author of the change must then decide what to store and how to
// read older files.
func newMeshRecord(c overlay.Cache) meshRecord {
	r := meshRecord{GossipKeys: c.GossipKeys, APIServerPorts: c.APIServerPorts, JoinedUID: c.JoinedUID}
	r.APIServers, r.ProxyRanges, r.LoadBalancers = c.APIServers, c.ProxyRanges, c.LoadBalancers
	for _, n := range c.Nodes {
		r.Nodes = append(r.Nodes, nodeRecord(n))
	}
	return r
}

// toCache converts the record to an overlay.Cache. Version 1 of the file has two layouts. The older layout has no
// RequestedPodCIDRs, and its PodCIDRs are the Node's unvalidated spec.podCIDRs, which must still pass overlay.Grant. In
// the newer layout, PodCIDRs are the granted subset of RequestedPodCIDRs.
func (r meshRecord) toCache() overlay.Cache {
	c := overlay.Cache{GossipKeys: r.GossipKeys, APIServerPorts: r.APIServerPorts, JoinedUID: r.JoinedUID}
	c.APIServers, c.ProxyRanges, c.LoadBalancers = r.APIServers, r.ProxyRanges, r.LoadBalancers
	for _, n := range r.Nodes {
		if n.RequestedPodCIDRs == nil {
			n.RequestedPodCIDRs, n.PodCIDRs = n.PodCIDRs, nil
		}
		c.Nodes = append(c.Nodes, overlay.Node(n))
	}
	return c
}
