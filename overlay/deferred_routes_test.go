package overlay

import "testing"

// TestMeshReportsDeferredNodeRoutes checks when NodeRoutesDeferred is set. The agent must not be ready while it is,
// because node traffic may be unencrypted only until the agent is ready.
func TestMeshReportsDeferredNodeRoutes(t *testing.T) {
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
		"after a restart":         {Routing{EncryptNodes: true, TunnelClosed: true, Current: established}, encryptingCluster(), false},
		"without node encryption": {Routing{TunnelClosed: true}, withoutEncryption, false},
	} {
		if m, _ := computeWithRouting(tt.routing, tt.nodes, nil); m.NodeRoutesDeferred != tt.want {
			t.Errorf("%s: got NodeRoutesDeferred %t, want %t", name, m.NodeRoutesDeferred, tt.want)
		}
	}
}
