package dns

import (
	"context"
	"net/netip"
)

// CaptureFilter specifies which DNS responses are inspected.
type CaptureFilter struct {
	// Pods lists the IPs of the pods whose responses are inspected.
	Pods []netip.Addr
	// UndelayedIPs lists the IPs in Pods whose responses are inspected without being delayed.
	UndelayedIPs []netip.Addr
	// Namespaces holds the namespace of each IP in Pods. The pods of a namespace share a rate limit and processing
	// time.
	Namespaces map[netip.Addr]string
	// Servers lists the trusted DNS servers. 169.254.0.0/16, which node-local caches use, is always trusted.
	Servers []netip.Addr
	// AnyServer trusts every DNS server.
	AnyServer bool
}

// ResponseFunc is a callback that receives the records of a DNS response to a pod.
type ResponseFunc func(ctx context.Context, pod netip.Addr, records []Record)

// MissedResponse describes a DNS response that was delivered to a pod without being inspected. It either exceeded a
// rate limit, or came from an untrusted server.
type MissedResponse struct {
	Server, Pod netip.Addr
	RateLimited bool
}
