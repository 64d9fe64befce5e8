package hosttrace

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
)

const (
	dnsPort = 53
	// defaultDNSTimeoutSeconds is the default of the option "timeout" in resolv.conf.
	defaultDNSTimeoutSeconds = 5
	// udpTransmissions is how often a query is sent within that timeout, so that one lost packet is not a failure.
	udpTransmissions = 3
	// ednsPayloadBytes is the response size that glibc offers with the option "edns0".
	ednsPayloadBytes = 1200
)

// stubResolver resolves one name as glibc does. Go's resolver is not usable, because it reads only the agent's own
// resolv.conf, and opens sockets on other threads, which are not in the pod's network namespace.
type stubResolver struct {
	conf    resolvConf
	sources []netip.Addr
	dial    func(ctx context.Context, network string, server netip.Addr) (net.Conn, error)

	responsive   []netip.Addr // the servers that have responded
	unresponsive []netip.Addr // the servers that did not respond to their first query, and get no further one
	nameExists   bool         // a queried name exists, although it may have no address
}

// resolve tries each name of the search path until one has addresses.
func (s *stubResolver) resolve(ctx context.Context, name string) agentapi.LookupResult {
	var result agentapi.LookupResult
	var tried []string
	for _, candidate := range s.conf.candidates(name) {
		tried = append(tried, candidate)
		r := s.queryServers(ctx, candidate)
		final := r.Outcome == agentapi.LookupResolved || r.Outcome == agentapi.LookupInconclusive
		// A failure takes precedence over "not found", because the name that failed may exist.
		if final || result.Outcome == "" || r.Outcome != agentapi.LookupNotFound && result.Outcome != agentapi.LookupUnanswered {
			result = r
		}
		if final || len(s.unresponsive) == len(s.conf.Servers) {
			break
		}
	}
	if result.TriedNames = tried; result.Outcome == agentapi.LookupNotFound {
		result.Detail = fmt.Sprintf("name server %s reports that %s", result.Server, s.describeAbsence())
	}
	return result
}

func (s *stubResolver) describeAbsence() string {
	switch types := s.recordTypes(); {
	case !s.nameExists:
		return "the name does not exist (NXDOMAIN)"
	case len(types) > 1:
		return "the name has no IP address"
	case types[0] == dnsmessage.TypeA:
		return "the name has no IPv4 address"
	}
	return "the name has no IPv6 address"
}

// recordTypes returns the address record types for the IP families of the sources.
func (s *stubResolver) recordTypes() (all []dnsmessage.Type) {
	if slices.ContainsFunc(s.sources, netip.Addr.Is4) {
		all = append(all, dnsmessage.TypeA)
	}
	if len(all) == 0 || slices.ContainsFunc(s.sources, netip.Addr.Is6) && !s.conf.hasOption("no-aaaa") {
		all = append(all, dnsmessage.TypeAAAA)
	}
	return all
}

// queryServers returns the result of the first server that does not fail. If all fail, it returns the first failure.
func (s *stubResolver) queryServers(ctx context.Context, name string) (failure agentapi.LookupResult) {
	for _, server := range s.conf.Servers {
		if slices.Contains(s.unresponsive, server) {
			continue
		}
		r := s.queryServer(ctx, server, name)
		if r.Outcome != agentapi.LookupUnanswered && r.Outcome != agentapi.LookupServerError {
			return r
		}
		if !slices.Contains(s.responsive, server) {
			s.unresponsive = append(s.unresponsive, server)
		}
		if failure.Outcome == "" {
			failure = r
		} else {
			failure.Detail += "; " + r.Detail
		}
	}
	return failure
}

// queryServer queries one server for the addresses of name. Addresses in one IP family are a success.
func (s *stubResolver) queryServer(ctx context.Context, server netip.Addr, name string) agentapi.LookupResult {
	r := agentapi.LookupResult{Outcome: agentapi.LookupNotFound, Server: server}
	for _, recordType := range s.recordTypes() {
		m, usedTCP, err := s.query(ctx, server, name, recordType)
		if r.TCP = usedTCP; err != nil {
			r.Outcome, r.Detail = s.classifyError(ctx, r, err)
			break
		}
		switch m.RCode {
		case dnsmessage.RCodeNameError:
		case dnsmessage.RCodeSuccess:
			s.nameExists = true
			if names, addresses := readAnswers(m.Answers, name, recordType); len(addresses) > 0 {
				r.Names, r.Addresses = distinct(append(r.Names, names...)), append(r.Addresses, addresses...)
			}
		default:
			known := map[dnsmessage.RCode]string{dnsmessage.RCodeServerFailure: "SERVFAIL", dnsmessage.RCodeRefused: "REFUSED"}
			code := cmp.Or(known[m.RCode], fmt.Sprintf("error %d", m.RCode))
			r.Outcome, r.Detail = agentapi.LookupServerError, fmt.Sprintf("name server %s responds with %s for %s", server, code, name)
		}
	}
	if len(r.Addresses) > 0 {
		slices.SortFunc(r.Addresses, netip.Addr.Compare) // servers shuffle their records
		r.Addresses = slices.Compact(r.Addresses)
		r.Outcome, r.Detail = agentapi.LookupResolved, fmt.Sprint("name server ", server)
	}
	return r
}

// classifyError describes the failure of a query to r.Server.
func (s *stubResolver) classifyError(ctx context.Context, r agentapi.LookupResult, err error) (agentapi.LookupOutcome, string) {
	detail := fmt.Sprintf("name server %s does not respond", r.Server)
	switch {
	case r.TCP && s.conf.hasOption("use-vc"):
		detail += " over TCP"
	case r.TCP:
		detail += " over TCP, and its UDP response is truncated"
	case slices.Contains(s.responsive, r.Server):
		detail += " for this name, although it does for others"
	}
	switch errno, _ := errors.AsType[unix.Errno](err); {
	case ctx.Err() != nil:
		return agentapi.LookupInconclusive, fmt.Sprintf("the lookup took more than %s, and was waiting for name server %s", agentapi.LookupTimeout, r.Server)
	case os.IsTimeout(err), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return agentapi.LookupUnanswered, detail
	case isPathError(errno), errno == unix.EADDRNOTAVAIL: // the source has no IP in the server's family
		return agentapi.LookupUnanswered, fmt.Sprintf("%s (%v)", detail, errno)
	}
	return agentapi.LookupInconclusive, fmt.Sprintf("query name server %s: %v", r.Server, err)
}

// readAnswers follows the CNAME records from name, and returns the names of that chain and their addresses.
func readAnswers(records []dnsmessage.Resource, name string, recordType dnsmessage.Type) (names []string, addresses []netip.Addr) {
	const maxChain = 16
	for isValidName(name) && !slices.Contains(names, name) && len(names) < maxChain {
		owner := name
		names = append(names, owner)
		for _, r := range records {
			if canonicalName(r.Header.Name.String()) != owner || r.Header.Type != recordType && r.Header.Type != dnsmessage.TypeCNAME {
				continue
			}
			switch body := r.Body.(type) {
			case *dnsmessage.CNAMEResource:
				name = canonicalName(body.CNAME.String())
			case *dnsmessage.AResource:
				addresses = append(addresses, netip.AddrFrom4(body.A))
			case *dnsmessage.AAAAResource:
				addresses = append(addresses, netip.AddrFrom16(body.AAAA).Unmap())
			}
		}
	}
	return names, addresses
}

// query sends one question over UDP, and repeats it over TCP if the response is truncated.
func (s *stubResolver) query(ctx context.Context, server netip.Addr, name string, t dnsmessage.Type) (m dnsmessage.Message, usedTCP bool, err error) {
	wireName, err := dnsmessage.NewName(name + ".")
	if err != nil {
		return m, false, err
	}
	q := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: uint16(rand.Uint32()), RecursionDesired: true},
		Questions: []dnsmessage.Question{{Name: wireName, Type: t, Class: dnsmessage.ClassINET}},
	}
	if s.conf.hasOption("edns0") {
		header := dnsmessage.ResourceHeader{Name: dnsmessage.MustNewName("."), Class: ednsPayloadBytes}
		q.Additionals = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.OPTResource{}}}
	}
	if !s.conf.hasOption("use-vc") {
		if m, err = s.exchange(ctx, "udp", server, q); err != nil || !m.Truncated {
			return m, false, err
		}
	}
	m, err = s.exchange(ctx, "tcp", server, q)
	return m, true, err
}

// exchange sends q on a new socket, and waits for the response to q until the configured timeout.
func (s *stubResolver) exchange(ctx context.Context, network string, server netip.Addr, q dnsmessage.Message) (m dnsmessage.Message, err error) {
	request, err := q.Pack()
	if err != nil {
		return m, err
	}
	timeout := time.Duration(max(1, s.conf.numericOption("timeout", defaultDNSTimeoutSeconds))) * time.Second
	dialCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := s.dial(dialCtx, network, server)
	if err != nil {
		return m, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	transmissions, read := udpTransmissions, conn.Read
	if network == "tcp" {
		request = append(binary.BigEndian.AppendUint16(nil, uint16(len(request))), request...)
		transmissions, read = 1, func(b []byte) (int, error) { return readLengthPrefixed(conn, b) }
	}
	for range transmissions {
		_ = conn.SetReadDeadline(time.Now().Add(timeout / time.Duration(transmissions))) // Write reports a closed socket
		if _, err = conn.Write(request); err != nil {
			return m, err
		}
		if m, err = awaitResponse(read, q); !os.IsTimeout(err) {
			break
		}
	}
	if err == nil {
		s.responsive = append(s.responsive, server)
	}
	return m, err
}

func readLengthPrefixed(r io.Reader, b []byte) (int, error) {
	if _, err := io.ReadFull(r, b[:2]); err != nil {
		return 0, err
	}
	return io.ReadFull(r, b[:binary.BigEndian.Uint16(b)])
}

// awaitResponse reads messages until one is a response to q.
func awaitResponse(read func([]byte) (int, error), q dnsmessage.Message) (dnsmessage.Message, error) {
	buffer := make([]byte, math.MaxUint16)
	for {
		var m dnsmessage.Message
		n, err := read(buffer)
		if err != nil {
			return m, err
		}
		// A truncated response may end within a record.
		if err := m.Unpack(buffer[:n]); (err == nil || m.Truncated) && m.Response && m.ID == q.ID {
			return m, nil
		}
	}
}
