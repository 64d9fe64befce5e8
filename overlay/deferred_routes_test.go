package overlay

import "testing"

// TestNodeRoutesAreDeferredOnlyWhileTunnelIsBlockedAfterReboot checks when Mesh.NodeRoutesDeferred is set. While it is
// set, node-to-node traffic bypasses the tunnel unencrypted. The agent must not report ready during that time, because
// readiness promises encryption.
func TestNodeRoutesAreDeferredOnlyWhileTunnelIsBlockedAfterReboot(t *testing.T) {
	established, _ := computeWithRouting(Routing{EncryptNodes: true}, encryptingCluster(), nil)
	withoutEncryption := encryptingCluster()
	for i := range withoutEncryption {
		withoutEncryption[i].NodeTraffic = ""
	}
	for name, tt := range map[string]struct {
		routing Routing
		nodes   []Node
		want    bool
	}{
		"after a reboot":          {Routing{EncryptNodes: true, TunnelClosed: true}, encryptingCluster(), true},
		"with policies loaded":    {Routing{EncryptNodes: true}, encryptingCluster(), false},
		"after a restart":         {Routing{EncryptNodes: true, TunnelClosed: true, CurrentMesh: established}, encryptingCluster(), false},
		"without node encryption": {Routing{TunnelClosed: true}, withoutEncryption, false},
	} {
		if m, _ := computeWithRouting(tt.routing, tt.nodes, nil); m.NodeRoutesDeferred != tt.want {
			t.Errorf("%s: got NodeRoutesDeferred %t, want %t", name, m.NodeRoutesDeferred, tt.want)
		}
	}
}
