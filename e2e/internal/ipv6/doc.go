// Package ipv6 checks basic pod networking on an IPv6-only cluster.
package ipv6
