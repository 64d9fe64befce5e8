//go:build kernel

package datapathtest

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestKernelVerdictsMatchReferenceEvaluator checks on random clusters that real packets are delivered or dropped as
// policy.Decide specifies. A third of the clusters have pending labels, so both versions of the labels must allow a
// flow.
//
//kith:quick
func TestKernelVerdictsMatchReferenceEvaluator(t *testing.T) {
	const flowsEach = 60
	l := newLab(t)
	l.startEchoServers()
	l.addNodePorts()
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	clusters := testscale.Count(t, 8)
	var counts verdictCounts
	var named namedPeerCounts
	for i := 0; counts.needMoreClusters(i, clusters); i++ {
		r := randomGenerator{rand.New(rand.NewPCG(uint64(seed+i), 1))}
		c, flows := r.cluster(l), r.flows(l, flowsEach)
		if (seed+i)%4 == 0 {
			c = r.withNamedPeersFor(c, flows)
		}
		if (seed+i)%4 == 1 {
			c.Policies = append(c.Policies, r.sameNamespacePolicy())
		}
		if (seed+i)%3 == 0 {
			for p := range c.Pods {
				c.Pods[p].PendingLabels = new(identity.MakeLabels(pickRandom(r, c.Pods...).Labels))
			}
		}
		l.enforce(c, l.attachments())
		named.count(l, c, flows)
		mismatched := l.findMismatches(flows, func(f testFlow) bool { return l.referenceAllows(c, f) })
		for _, f := range flows {
			counts.count(l.referenceAllows(c, f))
		}
		if len(mismatched) > 0 {
			// minimizing the failing cluster must not remove pods: the kernel drops all traffic of an attached pod that
			// is missing from the cluster
			pods := len(c.Pods)
			c = random.Shrink(c, func(c policy.Cluster) bool {
				l.enforce(c, l.attachments())
				return len(c.Pods) == pods && len(l.findMismatches(mismatched[:1], func(f testFlow) bool { return l.referenceAllows(c, f) })) > 0
			})
			t.Fatalf("KITH_SEED=%d, shrunk for the first flow: %s", seed+i, describeMismatches(c, mismatched))
		}
	}
	t.Logf("%d flows are allowed, %d are denied, from seed %d", counts.allowed, counts.denied, seed)
	t.Logf("allowed only by a NetworkPolicy's API server or domain peer: %+v", named)
}

// referenceAllows reports whether policy.Decide allows a flow in the directions that this node enforces. The other node
// enforces the policies of its own pods.
func (l *lab) referenceAllows(c policy.Cluster, f testFlow) bool {
	v := policy.DecideWithPending(c, f.Flow)
	return (v.Egress.Allowed || !l.isLocalPodIP(f.Source)) && (v.Ingress.Allowed || !l.isLocalPodIP(f.Destination))
}

func describeMismatches(c policy.Cluster, mismatched []testFlow) string {
	var s strings.Builder
	for _, f := range mismatched {
		v := policy.DecideWithPending(c, f.Flow)
		fmt.Fprintf(&s, "%s: want allowed %v (egress: %s; ingress: %s), got the opposite\n", f, v.Allowed, v.Egress.Reason, v.Ingress.Reason)
	}
	return s.String() + random.Describe(c)
}
