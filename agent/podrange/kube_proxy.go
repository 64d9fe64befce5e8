package podrange

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// KubeProxyPort is the default port of kube-proxy's metrics server, which also serves its configuration.
const KubeProxyPort = 10249

const (
	kubeProxyTimeout = 10 * time.Second
	maxConfigzBytes  = 1 << 20
)

// ReadKubeProxy returns the pod range with which the node's kube-proxy was started. It connects only to the loopback
// addresses: it uses no HTTP proxy, and follows no redirect.
func ReadKubeProxy(ctx context.Context, port uint16) ([]netip.Prefix, error) {
	var failures []error
	for _, loopback := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		ranges, err := requestConfigz(ctx, netip.AddrPortFrom(loopback, port))
		if err == nil {
			return ranges, nil
		}
		failures = append(failures, err)
	}
	return nil, fmt.Errorf("read kube-proxy's configuration: %w", errors.Join(failures...))
}

func requestConfigz(ctx context.Context, server netip.AddrPort) ([]netip.Prefix, error) {
	ctx, cancel := context.WithTimeout(ctx, kubeProxyTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+server.String()+"/configz", nil)
	if err != nil {
		return nil, err
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answered with status %d", server, response.StatusCode)
	}
	return parseConfigz(io.LimitReader(response.Body, maxConfigzBytes))
}

// parseConfigz returns the valid pod ranges in kube-proxy's configuration. Up to Kubernetes 1.36, kube-proxy serves its
// internal type, in which the field has moved (https://github.com/kubernetes/kubernetes/issues/137426).
func parseConfigz(body io.Reader) (ranges []netip.Prefix, err error) {
	var configz struct {
		Proxy struct {
			ClusterCIDR string // separated by commas; also matches the versioned type's key clusterCIDR
			DetectLocal struct{ ClusterCIDRs []string }
		} `json:"kubeproxy.config.k8s.io"`
	}
	if err := json.NewDecoder(body).Decode(&configz); err != nil {
		return nil, fmt.Errorf("decode /configz: %w", err)
	}
	for _, text := range append(strings.Split(configz.Proxy.ClusterCIDR, ","), configz.Proxy.DetectLocal.ClusterCIDRs...) {
		if p, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
			ranges = append(ranges, p.Masked())
		}
	}
	return ranges, nil
}
