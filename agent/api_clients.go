package agent

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
	"github.com/kithnet/kith/internal/kube/apiwatch"
)

// apiClients are the agent's clients of the API server. They share one transport.
type apiClients struct {
	typed    kubernetes.Interface
	metadata metadata.Interface
	dynamic  dynamic.Interface // for custom resources
	dialer   apiDialer
}

// newAPIClients creates the clients from the pod's service account. It sends no requests. endpoints returns the API
// server's known endpoints.
func newAPIClients(version string, reachability *apiReachability, endpoints func() []netip.AddrPort) (apiClients, error) {
	rc, err := rest.InClusterConfig()
	if err != nil {
		return apiClients{}, fmt.Errorf("find API server: %w", err)
	}
	// Every CNI ADD fetches its pod, namespace and policies, and a node may start all its pods at once.
	rc.QPS, rc.Burst = 100, 400
	rc.UserAgent = "kith-agent/" + version
	rc.Wrap(allowSlowHandshakes)
	rc.Wrap(reachability.observe)
	api := apiClients{dialer: newAPIDialer(strings.TrimPrefix(rc.Host, "https://"), endpoints)}
	rc.Dial = api.dialer.DialContext
	// With a custom dialer, client-go does not share transports, so each client would open its own connection. Build
	// one authenticating transport for all clients.
	transport, err := rest.TransportFor(rc)
	if err != nil {
		return apiClients{}, fmt.Errorf("create API transport: %w", err)
	}
	rc = &rest.Config{Host: rc.Host, QPS: rc.QPS, Burst: rc.Burst, UserAgent: rc.UserAgent, Transport: transport}
	rc.WarningHandler = apiendpoints.WarningFilter{Next: rest.WarningLogger{}}
	if api.dynamic, err = dynamic.NewForConfig(rc); err != nil {
		return apiClients{}, fmt.Errorf("create API client for ClusterNetworkPolicies: %w", err)
	}
	// Protobuf allocates much less than JSON, and listing all pods determines the agent's peak memory.
	rc.ContentType, rc.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf+","+runtime.ContentTypeJSON
	if api.typed, err = kubernetes.NewForConfig(rc); err != nil {
		return apiClients{}, fmt.Errorf("create API client: %w", err)
	}
	if api.metadata, err = metadata.NewForConfig(rc); err != nil {
		return apiClients{}, fmt.Errorf("create API metadata client: %w", err)
	}
	return api, nil
}

// allowSlowHandshakes replaces client-go's fixed limit of ten seconds for a TLS handshake, within which an agent could
// never connect to a slower API server.
func allowSlowHandshakes(rt http.RoundTripper) http.RoundTripper {
	switch t := rt.(type) {
	case *http.Transport:
		t.TLSHandshakeTimeout = apiwatch.RequestTimeout
	case utilnet.RoundTripperWrapper:
		allowSlowHandshakes(t.WrappedRoundTripper())
	}
	return rt
}

// agentNamespace returns the Kubernetes namespace in which the agent runs.
func agentNamespace() string {
	text, err := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
	if err != nil {
		return "kith-system"
	}
	return strings.TrimSpace(string(text))
}
