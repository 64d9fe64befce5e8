// Package egress tests EgressGateways on real clusters, against an external host that logs source addresses.
package egress
