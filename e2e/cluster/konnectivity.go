package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kithnet/kith/e2e/node"
)

// KonnectivityPort is the first node's port to which Konnectivity's agents connect. They need no credentials, and the
// server has the API server's certificate.
const KonnectivityPort = 8132

const konnectivityProgram, konnectivitySocket, egressSelectorFile = "konnectivity", "/run/konnectivity.sock", "egress-selector.yaml"

const egressSelector = `apiVersion: apiserver.k8s.io/v1beta1
kind: EgressSelectorConfiguration
egressSelections:
- name: cluster
  connection: {proxyProtocol: GRPC, transport: {uds: {udsName: ` + konnectivitySocket + `}}}
`

func (c *Cluster) writeKonnectivityFiles(etc string) error {
	program, err := os.ReadFile(c.KonnectivityServer)
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(filepath.Join(etc, konnectivityProgram), program, 0o755),
		os.WriteFile(filepath.Join(etc, egressSelectorFile), []byte(egressSelector), 0o644))
}

// konnectivityFlags returns the API server's flags for Spec.KonnectivityServer.
func (c *Cluster) konnectivityFlags() []string {
	if c.KonnectivityServer == "" {
		return nil
	}
	return []string{"--egress-selector-config-file=" + filepath.Join(node.ConfigDir, egressSelectorFile)}
}

func (c *Cluster) konnectivityServices() []node.Service {
	if c.KonnectivityServer == "" {
		return nil
	}
	etc := func(name string) string { return filepath.Join(node.ConfigDir, name) }
	return []node.Service{{Name: konnectivityProgram, Args: []string{etc(konnectivityProgram),
		"--uds-name=" + konnectivitySocket, "--server-port=0", fmt.Sprintf("--agent-port=%d", KonnectivityPort),
		"--cluster-cert=" + etc("apiserver.crt"), "--cluster-key=" + etc("apiserver.key")}}}
}
