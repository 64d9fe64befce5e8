// Package dns extracts resolved addresses from DNS responses, for FQDN policies.
//
// ExtractMessages takes an IP packet on its way to a pod, and returns the pod's IP and the DNS messages in it.
// ParseResponse returns the names, addresses and TTLs in one message.
//
// Invariants:
//   - Only records for the queried name, and for its CNAME chain within the same message, are accepted. The
//     ClusterNetworkPolicy API does not require following CNAMEs across requests.
//   - Parsing terminates and does not panic on any input.
//
// Out of scope: authenticating responses (so pods should be allowed to use only the cluster's DNS servers), TCP
// messages that span several segments, and address hints in HTTPS and SVCB records.
package dns

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/policy"
)

// Record is a resolved DNS record: Name has Address for the duration TTL.
type Record struct {
	Name    policy.Domain
	Address netip.Addr
	TTL     time.Duration
}

// maxCNAMEChain limits the length of a CNAME chain.
const maxCNAMEChain = 16

// answerRecord is one record of a response's answer section: a CNAME target, or an A or AAAA address.
type answerRecord struct {
	cname   policy.Domain
	address netip.Addr
	ttl     uint32
}

// ParseResponse returns the addresses that a DNS response resolves its question to. It returns nil for a query, an
// error response or a response without addresses.
func ParseResponse(message []byte) ([]Record, error) {
	var p dnsmessage.Parser
	h, err := p.Start(message)
	if err != nil {
		return nil, fmt.Errorf("read DNS header: %w", err)
	}
	if !h.Response || h.RCode != dnsmessage.RCodeSuccess {
		return nil, nil
	}
	questions, err := p.AllQuestions()
	if err != nil || len(questions) != 1 || questions[0].Class != dnsmessage.ClassINET {
		return nil, err
	}
	records, err := parseAnswerSection(&p)
	if err != nil {
		return nil, fmt.Errorf("read DNS answer: %w", err)
	}
	return followCNAMEs(policy.NormalizeDomain(questions[0].Name.String()), records), nil
}

func parseAnswerSection(p *dnsmessage.Parser) (map[policy.Domain][]answerRecord, error) {
	out := map[policy.Domain][]answerRecord{}
	for {
		h, err := p.AnswerHeader()
		if errors.Is(err, dnsmessage.ErrSectionDone) {
			return out, nil
		}
		if err != nil {
			return nil, err
		}
		r := answerRecord{ttl: h.TTL}
		switch {
		case h.Class == dnsmessage.ClassINET && h.Type == dnsmessage.TypeA:
			var a dnsmessage.AResource
			a, err = p.AResource()
			r.address = netip.AddrFrom4(a.A)
		case h.Class == dnsmessage.ClassINET && h.Type == dnsmessage.TypeAAAA:
			var a dnsmessage.AAAAResource
			a, err = p.AAAAResource()
			r.address = netip.AddrFrom16(a.AAAA)
		case h.Class == dnsmessage.ClassINET && h.Type == dnsmessage.TypeCNAME:
			var c dnsmessage.CNAMEResource
			c, err = p.CNAMEResource()
			r.cname = policy.NormalizeDomain(c.CNAME.String())
		default:
			err = p.SkipAnswer()
		}
		if err != nil {
			return nil, err
		}
		owner := policy.NormalizeDomain(h.Name.String())
		out[owner] = append(out[owner], r)
	}
}

// followCNAMEs follows the CNAME chain from the queried name. For each address that it finds, it returns one record per
// name in the chain so far, with the lowest TTL along the chain.
func followCNAMEs(queried policy.Domain, records map[policy.Domain][]answerRecord) []Record {
	var out []Record
	ttl, chain := ^uint32(0), []policy.Domain{}
	for name := queried; name != "" && len(chain) < maxCNAMEChain; {
		chain = append(chain, name)
		next := policy.Domain("")
		for _, r := range records[name] {
			if isAllowableAddr(r.address) {
				for _, n := range chain {
					out = append(out, Record{n, r.address, time.Duration(min(ttl, r.ttl)) * time.Second})
				}
			}
			if r.cname != "" {
				next, ttl = r.cname, min(ttl, r.ttl)
			}
		}
		delete(records, name) // visit each name once, which breaks CNAME loops
		name = next
	}
	return out
}

// isAllowableAddr reports whether a policy may allow traffic to a on the basis of a DNS response. It rejects addresses
// that no public name should resolve to, in particular link-local addresses, where cloud metadata services hand out
// credentials.
func isAllowableAddr(a netip.Addr) bool {
	return a.IsValid() && !a.Is4In6() && !a.IsUnspecified() && !a.IsLoopback() && !a.IsMulticast() && !a.IsLinkLocalUnicast()
}
