package agent

import (
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/kube/apiwatch"
)

// With a CA file, as in a pod, client-go wraps its transport in order to reload the file.
func TestHandshakeTimeoutIsRaisedInsideClientGoTransport(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	config := &rest.Config{Host: server.URL, Dial: new(net.Dialer).DialContext, WrapTransport: allowSlowHandshakes}
	config.CAFile = filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(config.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	rt, err := rest.TransportFor(config)
	if err != nil {
		t.Fatal(err)
	}
	for wrapper, ok := rt.(utilnet.RoundTripperWrapper); ok; wrapper, ok = rt.(utilnet.RoundTripperWrapper) {
		rt = wrapper.WrappedRoundTripper()
	}
	if got := rt.(*http.Transport).TLSHandshakeTimeout; got != apiwatch.RequestTimeout {
		t.Errorf("got %v, want %v", got, apiwatch.RequestTimeout)
	}
}
