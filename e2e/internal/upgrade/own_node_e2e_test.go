//go:build e2e

package upgrade

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const egressDeny = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated, namespace: default}
spec: {podSelector: {matchLabels: {role: isolated}}, policyTypes: [Egress]}
`

// previewOwnNodeDenial connects from an isolated pod to its kubelet, which the release allows. The new CLI must list
// that connection. The returned function checks that the upgraded agent denies it.
func (s *upgradeScenario) previewOwnNodeDenial(t *testing.T, cliPath string) (checkDenied func()) {
	t.Helper()
	s.kubectl.apply(t, egressDeny+podManifest("isolated", "isolated", s.Members[1]))
	pod := s.traffic.awaitPod(t, "isolated")
	dial := func() error {
		conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(s.Members[1].Addresses[0], 10250).String(), 2*time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	cli := clusterTool{cliPath, s.Kubeconfig()}
	fixture.Eventually(t, func() error {
		if err := pod.InNetns(dial); err != nil {
			return err
		}
		out, err := cli.tryRun(t, "", "policy", "dry-run", "--own-node")
		if fixture.Contains(out, "Would be denied:\n  default/isolated → node "+s.Members[1].Name+" 10250/TCP") != nil || err == nil {
			return errors.Join(errors.New("want the connection to the kubelet and a failure, got: "+out), err)
		}
		return nil
	})
	return func() {
		t.Helper()
		if pod.InNetns(dial) == nil {
			t.Error("the isolated pod still reaches its kubelet after the upgrade")
		}
	}
}
