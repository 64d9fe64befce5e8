package hosttrace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/respond"
)

// maxProbes limits concurrent probes, each of which occupies a thread.
const maxProbes = 8

// ProbeHandler serves agentapi.ProbePath. It logs every probe, because the connection appears to come from the pod.
func (n Node) ProbeHandler(log *slog.Logger) http.Handler {
	slots := make(chan struct{}, maxProbes)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f, err := agentapi.ParseFlow(r.URL.Query())
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			http.Error(w, fmt.Sprintf("%d probes are already in progress: try again", maxProbes), http.StatusTooManyRequests)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), agentapi.ProbeTimeout)
		defer cancel()
		result := n.probe(ctx, f)
		log.Info("connection probe", "source", f.Source, "destination", f.Dialed(), "protocol", f.Protocol, "outcome", result.Outcome)
		respond.JSON(w, result, log)
	})
}

func inconclusiveProbe(format string, args ...any) agentapi.Probe {
	return agentapi.Probe{Outcome: agentapi.ProbeInconclusive, Detail: fmt.Sprintf(format, args...)}
}

func (n Node) probe(ctx context.Context, f agentapi.Flow) (result agentapi.Probe) {
	from, to := n.classifyAddr(n.Network(), f.Source), f.Dialed()
	if !to.Addr().IsGlobalUnicast() && !to.Addr().IsLinkLocalUnicast() {
		return inconclusiveProbe("%s is a loopback, multicast, broadcast or unspecified address", to.Addr())
	}
	dialer := probeDialer{sockets: n.Sockets, purpose: forProbe, from: from}
	if err := from.inNetworkNamespace(func() { result = dialer.attemptConnection(ctx, f.Protocol, to) }); err != nil {
		return inconclusiveProbe("%v", err)
	}
	return result
}

// inNetworkNamespace calls run on a thread in the network namespace of e, which must be this node or one of its pods.
func (e endpoint) inNetworkNamespace(run func()) error {
	if e.location == localNode {
		run()
		return nil
	}
	if e.location != localPod {
		return fmt.Errorf("%s belongs neither to this node nor to a pod that Kith has attached here", e.address)
	}
	err := ns.WithNetNSPath(e.pod.Netns, func(ns.NetNS) error {
		if reason := kernelBypassReason(e.pod); reason != "" {
			return errors.New(reason)
		}
		run()
		return nil
	})
	if err != nil {
		return fmt.Errorf("cannot use the pod's network namespace: %w", err)
	}
	return nil
}

// isPathError reports whether an error comes from the network path. Other errors, such as running out of file
// descriptors, are the agent's own.
func isPathError(errno unix.Errno) bool {
	return slices.Contains([]unix.Errno{unix.ECONNREFUSED, unix.ECONNRESET, unix.EHOSTUNREACH, unix.ENETUNREACH, unix.EACCES, unix.EPERM, unix.EINVAL}, errno)
}

// attemptConnection connects from the calling thread's network namespace, and classifies the result.
func (d *probeDialer) attemptConnection(ctx context.Context, protocol uint8, to netip.AddrPort) agentapi.Probe {
	var err error
	start := time.Now()
	switch protocol {
	case unix.IPPROTO_TCP:
		err = d.connectTCP(ctx, to)
	case unix.IPPROTO_UDP:
		err = d.exchangeUDP(ctx, to)
	case unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6:
		err = ping(ctx, to.Addr())
	default:
		return inconclusiveProbe("only TCP, UDP and ICMP can be probed")
	}
	switch errno, _ := errors.AsType[unix.Errno](err); {
	case err == nil:
		detail := fmt.Sprint("response after ", (time.Since(start) - d.delay).Round(10*time.Microsecond))
		hasPodSocket := d.from.location == localPod && d.source.IsValid()
		if hasPodSocket && isRedirected(protocol, d.source, to) {
			return inconclusiveProbe("%s, but from a proxy to which the pod redirects the connection", detail)
		}
		if hasPodSocket && !slices.Contains(d.from.pod.Addresses, d.source.Addr()) {
			detail += fmt.Sprintf(", but with the source %s", d.source.Addr())
		}
		return agentapi.Probe{Outcome: agentapi.ProbeConnected, Detail: detail}
	case os.IsTimeout(err) && protocol == unix.IPPROTO_UDP:
		return inconclusiveProbe("no response within %s, but most UDP servers ignore an invalid request", agentapi.ProbeTimeout)
	case os.IsTimeout(err):
		return agentapi.Probe{Outcome: agentapi.ProbeFailed, Detail: fmt.Sprint("no response within ", agentapi.ProbeTimeout)}
	case isPathError(errno):
		return agentapi.Probe{Outcome: agentapi.ProbeFailed, Detail: errno.Error()}
	}
	return inconclusiveProbe("%v", err)
}

// connectTCP completes a handshake and sends no data.
func (d *probeDialer) connectTCP(ctx context.Context, to netip.AddrPort) error {
	conn, err := d.dial(ctx, "tcp", to)
	if err != nil {
		return err
	}
	return conn.Close()
}

// exchangeUDP sends one datagram and waits for any response. The datagram is an empty DNS query for port 53, and a
// newline for other ports.
func (d *probeDialer) exchangeUDP(ctx context.Context, to netip.AddrPort) error {
	const dnsHeaderSize = 12
	conn, err := d.dial(ctx, "udp", to)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	payload := []byte("\n")
	if to.Port() == dnsPort {
		payload = make([]byte, dnsHeaderSize) // a server responds with FORMERR, without contacting its upstream
	}
	if _, err := conn.Write(payload); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}
