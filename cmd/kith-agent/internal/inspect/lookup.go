package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
)

// Resolver serves agentapi.LookupPath: it resolves a name from the network namespace of a pod or of the node.
type Resolver struct {
	Node Node
	// Etc is the agent's /etc. The agent has hostNetwork and the dnsPolicy Default, so the kubelet gives it the hosts
	// and resolv.conf of the node.
	Etc     fs.FS
	Sockets *LookupSockets
	// Trusts reports whether domain rules learn IPs from a name server.
	Trusts func(netip.Addr) bool
}

// Handler returns the HTTP handler. It logs every lookup, because the queries appear to come from the pod.
func (r Resolver) Handler(log *slog.Logger) http.Handler {
	slots := make(chan struct{}, maxProbes)
	return http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		var l agentapi.Lookup
		if err := json.Unmarshal([]byte(request.URL.Query().Get("lookup")), &l); err != nil || len(l.Sources) == 0 {
			http.Error(w, "the parameter lookup must be a JSON object with a name and sources", http.StatusBadRequest)
			return
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			http.Error(w, fmt.Sprintf("%d lookups are already in progress: try again", maxProbes), http.StatusTooManyRequests)
			return
		}
		ctx, cancel := context.WithTimeout(request.Context(), agentapi.LookupTimeout)
		defer cancel()
		result, err := r.lookUp(ctx, l)
		if err != nil {
			result = agentapi.LookupResult{Outcome: agentapi.LookupInconclusive, Detail: err.Error()}
		}
		log.Info("DNS lookup for kith why", "source", l.Sources[0], "name", l.Name, "outcome", result.Outcome)
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(result); err != nil {
			log.Debug("failed to send response", "error", err)
		}
	})
}

func (r Resolver) lookUp(ctx context.Context, l agentapi.Lookup) (result agentapi.LookupResult, err error) {
	if !isValidName(canonicalName(l.Name)) {
		return result, fmt.Errorf("%q is not a valid domain name", l.Name)
	}
	hosts, hostsErr := fs.ReadFile(r.Etc, "hosts")
	conf, confErr := fs.ReadFile(r.Etc, "resolv.conf")
	if err := errors.Join(hostsErr, confErr); err != nil {
		return result, fmt.Errorf("read the node's DNS settings: %w", err)
	}
	from := r.Node.classifyAddr(r.Node.Network(), l.Sources[0])
	if found := findInHosts(string(hosts), l); from.location == localNode && len(found) > 0 {
		return agentapi.LookupResult{Outcome: agentapi.LookupResolved, Detail: "the node's /etc/hosts", Addresses: found}, nil
	}
	stub := stubResolver{conf: parseResolvConf(string(conf)).forPod(l), sources: l.Sources}
	stub.dial = func(ctx context.Context, network string, server netip.Addr) (net.Conn, error) {
		return dialFromProbePort(func(port int) (net.Conn, error) {
			if port == 0 {
				return nil, errors.New("all source ports for probes are in use")
			}
			r.Sockets.add(from.pod.Addresses, uint16(port))
			d := net.Dialer{LocalAddr: &net.UDPAddr{Port: port}}
			if network == "tcp" {
				d.LocalAddr = &net.TCPAddr{Port: port}
			}
			return d.DialContext(ctx, network, netip.AddrPortFrom(server, dnsPort).String())
		})
	}
	err = from.inNetworkNamespace(func() { result = stub.resolve(ctx, l.Name) })
	// A server on loopback is a cache inside the pod. Domain rules learn from the responses that the cache receives.
	result.Untrusted = from.location == localPod && result.Server.IsValid() && !result.Server.IsLoopback() && !r.Trusts(result.Server)
	return result, err
}

// lookupConntrackLifetime is how long the conntrack entry of a query can exist. An entry in TIME_WAIT lasts two
// minutes, and the kernel may take another minute to report its end.
const lookupConntrackLifetime = agentapi.LookupTimeout + 3*time.Minute

// LookupSockets remembers the pod IPs and ports from which a Resolver has sent queries, so that the DNS tap and the
// flow recorder can ignore those queries. The range of probe ports does not identify a query, because a pod can use
// the same ports. The zero value is ready to use.
type LookupSockets struct {
	mu       sync.Mutex
	openedAt map[netip.AddrPort]time.Time
}

func (s *LookupSockets) add(podIPs []netip.Addr, port uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.openedAt == nil {
		s.openedAt = map[netip.AddrPort]time.Time{}
	}
	maps.DeleteFunc(s.openedAt, func(_ netip.AddrPort, at time.Time) bool { return time.Since(at) > lookupConntrackLifetime })
	for _, ip := range podIPs {
		s.openedAt[netip.AddrPortFrom(ip, port)] = time.Now()
	}
}

// AwaitsResponse reports whether a DNS response to client belongs to a lookup. It allows for a late response.
func (s *LookupSockets) AwaitsResponse(client netip.AddrPort) bool {
	return s.openedWithin(client, 2*agentapi.LookupTimeout)
}

// OwnsConnection reports whether a DNS connection from client belongs to a lookup.
func (s *LookupSockets) OwnsConnection(client netip.AddrPort) bool {
	return s.openedWithin(client, lookupConntrackLifetime)
}

func (s *LookupSockets) openedWithin(client netip.AddrPort, d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, found := s.openedAt[client]
	return found && time.Since(at) <= d
}
