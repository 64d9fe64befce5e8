//go:build e2e

package tenants

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// The TCP ports that are open on every IP of the external host.
const (
	externalHTTPPort = 8080 // responds to any HTTP request with the client's address
	externalEchoPort = 9000 // echoes what it receives, and never closes a connection
)

// serveExternalDomains gives each name its own IP on the host outside the cluster, and makes the cluster's DNS server
// resolve the names with a TTL of five seconds. It returns the IPs by name, and reverts its changes when the test ends.
// A test may call it once, with up to 50 names.
func serveExternalDomains(t *testing.T, names ...string) map[string]netip.Addr {
	t.Helper()
	addresses, address := map[string]netip.Addr{}, shared.OutsideAddresses()[0]
	var hosts strings.Builder
	for _, name := range names {
		address = address.Next()
		addresses[name] = address
		addExternalAddress(t, address)
		fmt.Fprintf(&hosts, "        %s %s\n", address, name)
	}
	serveExternalEcho(t)
	addDNSZones(t, fmt.Sprintf("%s {\n    hosts {\n%s        ttl 5\n    }\n}", strings.Join(names, " "), &hosts))
	return addresses
}

// addDNSZones appends server blocks to the configuration of the cluster's DNS server until the test ends.
func addDNSZones(t *testing.T, zones string) {
	t.Helper()
	original := kubectl(t, "-n", "kube-system", "get", "configmap", "coredns", "-o", "jsonpath={.data.Corefile}")
	t.Cleanup(func() {
		if err := setCorefile(context.Background(), original); err != nil {
			t.Error(err)
		}
	})
	fixture.Must(t, setCorefile(t.Context(), original+"\n"+zones+"\n"))
}

func addExternalAddress(t *testing.T, address netip.Addr) {
	t.Helper()
	prefix := netip.PrefixFrom(address, address.BitLen()).String()
	_, err := shared.OutsideRun(t.Context(), "ip", "address", "add", prefix, "dev", "eth0")
	fixture.Must(t, err)
	t.Cleanup(func() {
		if _, err := shared.OutsideRun(context.Background(), "ip", "address", "delete", prefix, "dev", "eth0"); err != nil {
			t.Error(err)
		}
	})
}

// serveExternalEcho serves externalEchoPort on the external host until the test ends.
func serveExternalEcho(t *testing.T) {
	t.Helper()
	var listener net.Listener
	fixture.Must(t, nsenter.Path(fmt.Sprintf("/proc/%d/ns/net", shared.Host.PID), func() (err error) {
		listener, err = net.Listen("tcp", fmt.Sprint(":", externalEchoPort))
		return err
	}))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(t.Context(), func() { c.Close() })
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()
}

// setCorefile configures the cluster's DNS server. It restarts the server, because the kubelet may take a minute to
// update the file in a running pod.
func setCorefile(ctx context.Context, corefile string) error {
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"Corefile": corefile}})
	if err != nil {
		return err
	}
	for _, args := range [][]string{
		{"patch", "configmap", "coredns", "--patch", string(patch)},
		{"rollout", "restart", "deployment/coredns"},
		{"rollout", "status", "deployment/coredns", fmt.Sprint("--timeout=", fixture.WaitTimeout)},
	} {
		if _, err := shared.Kubectl(ctx, append([]string{"-n", "kube-system"}, args...)...); err != nil {
			return err
		}
	}
	return nil
}
