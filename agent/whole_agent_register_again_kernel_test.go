//go:build kernel

package agent

import (
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
)

func (l agentLab) deleteLocalNode() {
	l.api.writeNode(l.T, watch.Deleted, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"))
}

func (l agentLab) registerLocalNodeAgain() {
	node := newAPINode("n1", 3, "192.0.2.1", "10.244.1.0/24")
	node.UID = "again"
	l.api.writeNode(l.T, watch.Added, node)
}

// An agent normally outlives its Node, and then saves a cache without that Node.
func TestNodeDeletedUnderItsAgentWaitsForTheTimersOfCutOffAgents(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitReport(o, "the first agent is ready", isReady)
		l.api.writeNode(l.T, watch.Added, newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"))
		l.deleteLocalNode()
		l.awaitCache(o, "only the peer", func(c overlay.Cache) bool { return len(c.Nodes) == 1 && c.Nodes[0].Name == "n2" })
		stop()

		l.registerLocalNodeAgain()
		started := time.Now()
		l.startAgent(o)
		l.awaitReport(o, "the second agent is ready", isReady)
		if waited := time.Since(started); waited < nodeWatchTimerDuration {
			l.Errorf("got a node that starts pods after %s, want at least %s", waited, nodeWatchTimerDuration)
		}
	})
}

func TestNodeThatRegisteredAgainStaysReadyWhenTheRangeBecomesHalfFull(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		o := l.options("podCIDRs: [10.244.0.0/22]")
		stop := l.startAgent(o)
		l.awaitReport(o, "the first agent is ready", isReady)
		l.awaitCache(o, "the Node's UID", func(c overlay.Cache) bool { return c.JoinedUID != nil && *c.JoinedUID != "" })
		stop()
		l.deleteLocalNode()
		l.registerLocalNodeAgain()
		l.startAgent(o)
		l.awaitReport(o, "the second agent is ready", isReady)
		time.Sleep(reregisteredNodeWait) // any wait of the new Node is over

		l.api.writeNode(l.T, watch.Added, newAPINode("n2", 4, "192.0.2.2", "10.244.2.0/24"))
		l.awaitSavedRules("10.244.4.0")
		if r := l.awaitReport(o, "the agent answers", func(agentapi.Report) bool { return true }); !r.Ready {
			l.Errorf("got the reasons %q after another node joined, want a ready node", r.Reasons)
		}
	})
}
