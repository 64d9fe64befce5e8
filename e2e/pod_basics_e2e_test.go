//go:build e2e

package e2e

import (
	"testing"

	"github.com/kithnet/kith/e2e/basics"
)

//kith:ci
func TestBasicPodNetworkingWorks(t *testing.T) {
	runInParallel(t, cpuBound)
	basics.Run(t, &sharedCluster.Cluster, sharedCluster.CLI.Path)
}

//kith:ci
func TestDefaultDenyClosesOwnNode(t *testing.T) {
	basics.CheckOwnNodeDenied(t, &sharedCluster.Cluster, sharedCluster.NodeName(1))
}
