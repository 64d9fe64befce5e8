//go:build e2e

package e2e

import "testing"

// TestCaptureDetectsCleartextPodTraffic is the positive control for the underlay captures of other tests. The external
// host is not part of the WireGuard mesh, so its packets to pod IPs cross the underlay unencrypted.
//
//kith:ci
func TestCaptureDetectsCleartextPodTraffic(t *testing.T) {
	capture, err := sharedCluster.Capture()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range sharedCluster.PodCIDRs() {
		// Ignore ping's error, because no reply is expected.
		sharedCluster.OutsideRun(t.Context(), "ping", "-c", "1", "-W", "1", p.Addr().Next().String())
	}
	seen, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	if seen.Leaks == 0 {
		t.Errorf("the capture missed unencrypted packets to pod IPs:\n%s", seen)
	}
}
