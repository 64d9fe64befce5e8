// Package kithtest provides helpers for the tests of several packages. Only tests import it.
package kithtest

import "net/netip"

// Prefixes parses CIDRs. It panics on invalid input.
func Prefixes(texts ...string) []netip.Prefix { return parseAll(texts, netip.MustParsePrefix) }

// Addrs parses IP addresses. It panics on invalid input.
func Addrs(texts ...string) []netip.Addr { return parseAll(texts, netip.MustParseAddr) }

// AddrPorts parses IP:port pairs. It panics on invalid input.
func AddrPorts(texts ...string) []netip.AddrPort { return parseAll(texts, netip.MustParseAddrPort) }

func parseAll[T any](texts []string, parse func(string) T) []T {
	var out []T
	for _, text := range texts {
		out = append(out, parse(text))
	}
	return out
}
