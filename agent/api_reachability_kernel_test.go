//go:build kernel

package agent

import (
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

// dialingTransport dials on the caller's thread, and so in the caller's network namespace.
type dialingTransport struct{}

func (dialingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	_, err := net.DialTimeout("tcp", request.URL.Host, 5*time.Second)
	return nil, err
}

func TestUnreachableAPIServerHasErrorAndRemedyOfLastAttempt(t *testing.T) {
	const noRoute, kubeProxy = "no usable route", "check kube-proxy"
	for host, ip := range map[string]string{"10.96.0.1:443": "10.96.0.1", "[fd00:96::1]:443": "fd00:96::1"} {
		kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
			var api apiReachability
			for _, step := range []struct{ setup, wantError, wantRemedy string }{
				{"ip link set lo up; ip address add fd00::1 dev lo", "network is unreachable", noRoute + " to " + ip},
				{"ip route add unreachable " + ip, "no route to host", noRoute},
				{"ip route delete " + ip + "; ip route add local " + ip + " dev lo", "connection refused", kubeProxy},
			} {
				if out, err := exec.Command("sh", "-ec", step.setup).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v: %s", step.setup, err, out)
				}
				if _, err := (&http.Client{Transport: api.observe(dialingTransport{})}).Get("https://" + host); err == nil {
					t.Fatalf("after %q: got no error", step.setup)
				}
				api.failingSince = api.failingSince.Add(-time.Minute)
				p := api.problems()[0]
				if !strings.Contains(p.Detail, step.wantError) || !strings.Contains(p.Remedy, step.wantRemedy) {
					t.Errorf("after %q: got %q with the remedy %q, want %q and %q", step.setup, p.Detail, p.Remedy, step.wantError, step.wantRemedy)
				}
			}
		})
	}
}
