// Package sites tests clusters whose nodes are behind NAT. The failures of hubs, routers and lines need
// KITH_SCALE=full.
package sites
