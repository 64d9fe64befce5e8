package ruleset

import "strings"

// The sets of egress gateways. A ruleset has them only while the cluster has an EgressGateway.
const (
	// SetGatewayPods4 holds the pod IPs that any EgressGateway selects.
	SetGatewayPods4 = "gatewaypods4"
	SetGatewayPods6 = "gatewaypods6"
	// PrefixGatewayPods4, followed by a hash of an object's name, names the set of pod IPs that the object selects.
	PrefixGatewayPods4 = SetGatewayPods4 + "_"
	PrefixGatewayPods6 = SetGatewayPods6 + "_"
)

// GatewayChainPrefix starts the names of the chains of egress gateways.
const GatewayChainPrefix = "gateway_"

// NoGatewayLogPrefix is the NFLOG prefix of a connection that no egress gateway delivers.
const NoGatewayLogPrefix = "no gateway"

// IsGatewayPodSet reports whether a set holds pod IPs that EgressGateways select.
func IsGatewayPodSet(name string) bool {
	return strings.HasPrefix(name, SetGatewayPods4) || strings.HasPrefix(name, SetGatewayPods6)
}

func gatewayPodSetSpec(name string) SetSpec {
	if strings.HasPrefix(name, SetGatewayPods4) {
		return SetSpec{Name: name, Key: []Type{TypeIPv4Addr}}
	}
	return SetSpec{Name: name, Key: []Type{TypeIPv6Addr}}
}

// SourceToServer overwrites the source IP of an ICMP error with that of its connection's server, without a NAT binding.
// Field is IPSource or IP6Source.
type SourceToServer struct{ Field Field }

// Server returns the conntrack field that is copied.
func (s SourceToServer) Server() Field {
	if s.Field == IP6Source {
		return ReplySource6
	}
	return ReplySource
}

func (s SourceToServer) String() string { return s.Field.String() + " set " + s.Server().String() }

func (SourceToServer) isExpr() {}
