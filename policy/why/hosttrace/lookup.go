package hosttrace

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/netip"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/respond"
)

// Resolver serves agentapi.LookupPath: it resolves a name from the network namespace of a pod or of the node.
type Resolver struct {
	Node Node
	// Etc is the agent's /etc. The agent has hostNetwork and the dnsPolicy Default, so the kubelet gives it the hosts
	// and resolv.conf of the node.
	Etc fs.FS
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
		respond.JSON(w, result, log)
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
	dialer := probeDialer{sockets: r.Node.Sockets, purpose: forLookup, from: from}
	stub.dial = func(ctx context.Context, network string, server netip.Addr) (net.Conn, error) {
		return dialer.dial(ctx, network, netip.AddrPortFrom(server, dnsPort))
	}
	err = from.inNetworkNamespace(func() { result = stub.resolve(ctx, l.Name) })
	// A server on loopback is a cache inside the pod. Domain rules learn from the responses that the cache receives.
	result.Untrusted = from.location == localPod && result.Server.IsValid() && !result.Server.IsLoopback() && !r.Trusts(result.Server)
	return result, err
}
