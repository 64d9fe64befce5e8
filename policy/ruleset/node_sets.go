package ruleset

import "slices"

// The sets of node encryption. A ruleset has them only while traffic to another node's address is routed into the mesh.
// They are updated element by element, not replaced as a whole, so an update never hides an unchanged element from a
// packet in flight.
const (
	SetTunneled4     = "tunneled4" // addresses of other nodes that are routed into the mesh
	SetTunneled6     = "tunneled6"
	SetSameSite4     = "samesite4" // the tunneled addresses in this node's site
	SetSameSite6     = "samesite6"
	SetLocalNodeIPs4 = "local4" // this node's addresses that peers route into the mesh
	SetLocalNodeIPs6 = "local6"
	// SetSameSitePods4 and SetSameSitePods6 hold the pod CIDRs of the nodes in SetSameSite4 and SetSameSite6.
	SetSameSitePods4 = "samesitepods4"
	SetSameSitePods6 = "samesitepods6"
	// SetCleartext4 and SetCleartext6 are dynamic sets that record the tunneled addresses from which unencrypted
	// packets arrive.
	SetCleartext4 = "cleartext4"
	SetCleartext6 = "cleartext6"
	// SetPodTargets4 and SetPodTargets6 hold the addresses of other nodes to which the connections of pods are tunneled.
	SetPodTargets4 = "podtargets4"
	SetPodTargets6 = "podtargets6"
	// SetDialedPorts4 and SetDialedPorts6 are dynamic sets of address . protocol . port. They record the ports to which
	// each of those addresses has sent requests through the tunnel.
	SetDialedPorts4 = "dialedports4"
	SetDialedPorts6 = "dialedports6"
	// SetRequests4 and SetRequests6 are like those, with the client's port as a further field.
	SetRequests4 = "requests4"
	SetRequests6 = "requests6"

	SetTunneledProtocols = "tunneledprotocols"
	SetExemptPorts       = "exemptports"     // protocol . port pairs that are never tunneled
	SetSiteExemptPorts   = "siteexemptports" // protocol . port pairs that are not tunneled within a site
)

// NodeTrafficSets returns the sets of node encryption.
func NodeTrafficSets() []SetSpec {
	four, six, port := []Type{TypeIPv4Addr}, []Type{TypeIPv6Addr}, []Type{TypeInetProto, TypeInetService}
	return []SetSpec{
		{Name: SetTunneled4, Key: four}, {Name: SetTunneled6, Key: six},
		{Name: SetSameSite4, Key: four}, {Name: SetSameSite6, Key: six},
		{Name: SetSameSitePods4, Key: four, Interval: true}, {Name: SetSameSitePods6, Key: six, Interval: true},
		{Name: SetLocalNodeIPs4, Key: four}, {Name: SetLocalNodeIPs6, Key: six},
		{Name: SetCleartext4, Key: four, Dynamic: true}, {Name: SetCleartext6, Key: six, Dynamic: true},
		{Name: SetPodTargets4, Key: four}, {Name: SetPodTargets6, Key: six},
		{Name: SetDialedPorts4, Key: slices.Concat(four, port), Dynamic: true},
		{Name: SetDialedPorts6, Key: slices.Concat(six, port), Dynamic: true},
		{Name: SetRequests4, Key: slices.Concat(four, port, []Type{TypeInetService}), Dynamic: true},
		{Name: SetRequests6, Key: slices.Concat(six, port, []Type{TypeInetService}), Dynamic: true},
		{Name: SetTunneledProtocols, Key: []Type{TypeInetProto}},
		{Name: SetExemptPorts, Key: port}, {Name: SetSiteExemptPorts, Key: port},
	}
}

// constantNamedSets returns all sets whose names are constants.
func constantNamedSets() []SetSpec {
	return slices.Concat(FixedSets(), NodeTrafficSets(), PodRangeSets())
}
