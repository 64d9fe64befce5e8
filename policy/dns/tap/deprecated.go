package tap

import "github.com/kithnet/kith/policy/dns"

// Hear is the former name of dns.Hear.
//
// Deprecated: Use dns.Hear.
type Hear = dns.Hear
