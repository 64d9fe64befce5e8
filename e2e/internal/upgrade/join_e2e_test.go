//go:build e2e

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

// TestNewNodesJoinRotatedCluster adds nodes to a cluster whose keys have rotated: one beside the latest release's
// agent, one beside upgraded agents, and one beside a dead node.
func TestNewNodesJoinRotatedCluster(t *testing.T) {
	fixture.SkipUnlessFull(t, "the mesh simulation covers joins")
	image, err := fixture.NewBuilder(t).BuildKithImage(t.Context())
	fixture.Must(t, err)
	latest := artifacts.LatestRelease()
	s := &joinScenario{upgradeScenario: newScenario(t, latest, image, 4)}
	s.traffic = newTrafficGenerator(t, s.Cluster, s.kubectl)
	s.applyToLabeledNodes(t, filepath.Join(exportRelease(t, latest), "deploy", "kith.yaml"))
	first := s.Members[0]
	s.join(t, first)
	generation := s.awaitSettled(t, first, 0).Keys.Generation + 1
	_, err = s.runCLI(t, first, "mesh", "rotate", "--local")
	fixture.Must(t, err)
	s.awaitSettled(t, first, generation)

	s.applyToLabeledNodes(t, fixture.RepoPath(t, "build", "kith.yaml"))
	s.join(t, s.Members[2])
	if got := s.awaitSettled(t, first, generation).Version; got != latest.Version {
		t.Fatalf("got version %s on the first node, want %s", got, latest.Version)
	}

	s.kubectl.run(t, "-n", "kith-system", "delete", s.agentPod(t, first))
	epochs := func() (all []uint64) {
		for _, node := range []cluster.Node{first, s.Members[2]} {
			all = append(all, s.awaitSettled(t, node, generation).Claim.Epoch)
		}
		return all
	}
	before := epochs()
	s.join(t, s.Members[1]) // its name is between the others', so it both requests keys and responds
	if got := epochs(); !slices.Equal(got, before) {
		t.Errorf("got the epochs %v on the other nodes, want %v as before the join", got, before)
	}

	fixture.Must(t, s.Disconnect(s.Members[1].Name))
	s.pods = s.pods[:len(s.pods)-1]
	s.join(t, s.Members[3])
}

type joinScenario struct {
	*upgradeScenario
	pods []*window.Endpoint // one on each healthy node
}

// applyToLabeledNodes applies a manifest whose DaemonSets run only on the nodes that have joined, and replace no pod.
func (s *joinScenario) applyToLabeledNodes(t *testing.T, path string) {
	t.Helper()
	manifest, err := os.ReadFile(path)
	fixture.Must(t, err)
	edits := strings.NewReplacer("kubernetes.io/os: linux", "mesh: joined", "type: RollingUpdate", "type: OnDelete")
	s.kubectl.apply(t, edits.Replace(string(manifest)))
	generation := s.kubectl.run(t, "-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.metadata.generation}")
	s.kubectl.run(t, "-n", "kith-system", "wait", "daemonset/kith", "--for=jsonpath={.status.observedGeneration}="+generation, "--timeout="+fixture.WaitTimeout.String())
}

// join starts a node's first agent, and checks that the node's first pod loses no packet to or from the other pods.
func (s *joinScenario) join(t *testing.T, node cluster.Node) {
	t.Helper()
	s.kubectl.apply(t, podManifest(node.Name, "app", node))
	s.kubectl.run(t, "label", "node", node.Name, "mesh=joined")
	status := s.awaitStatus(t, node, func(s fixture.AgentStatus) bool { return s.Ready })
	t.Logf("%s was ready after %.1f s", node.Name, time.Since(status.Started).Seconds())
	pod := s.traffic.awaitPod(t, node.Name)
	start := time.Now()
	for _, other := range s.pods {
		if !slices.ContainsFunc(status.Peers, func(p fixture.Peer) bool { return p.Node == other.Node && !p.LastHandshake.IsZero() }) {
			t.Errorf("%s was ready before its first handshake with %s", node.Name, other.Node)
		}
		s.traffic.startAllowedFlows(t, pod, other)
		s.traffic.startAllowedFlows(t, other, pod)
	}
	for _, f := range s.traffic.udp {
		if f.Stats().LastEarlyLoss.After(start) {
			t.Errorf("%s lost its first packets", f)
		}
	}
	s.pods = append(s.pods, pod)
}

func (s *joinScenario) awaitSettled(t *testing.T, node cluster.Node, generation uint32) fixture.AgentStatus {
	t.Helper()
	return s.awaitStatus(t, node, func(s fixture.AgentStatus) bool {
		lacksKey := slices.ContainsFunc(s.Peers, func(p fixture.Peer) bool { return p.PresharedKey != "agreed" })
		return s.Ready && s.Keys.Settled >= generation && !lacksKey
	})
}

func (s *joinScenario) awaitStatus(t *testing.T, node cluster.Node, wanted func(fixture.AgentStatus) bool) (status fixture.AgentStatus) {
	t.Helper()
	fixture.Eventually(t, func() (err error) {
		if status, err = (&fixture.Cluster{Cluster: s.Cluster}).FetchAgentStatus(node.Name); err == nil && !wanted(status) {
			err = fmt.Errorf("%s has the reasons %q, the keys %+v and the peers %+v", node.Name, status.Reasons, status.Keys, status.Peers)
		}
		return err
	})
	return status
}
