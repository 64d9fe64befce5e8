//go:build kernel

package nft

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// intFromEnv returns the integer in an environment variable, or fallback if it is unset. Tests use it for longer runs
// and to reproduce a failure.
func fromEnv(t testing.TB, name string, otherwise int) int {
	t.Helper()
	s := os.Getenv(name)
	if s == "" {
		return otherwise
	}
	n, err := strconv.Atoi(s)
	must(t, "read "+name, err)
	return n
}

// TestKernelVerdictsMatchReferenceEvaluator compares the fate of real packets with policy.Decide on random clusters.
// KITH_CLUSTERS sets the number of clusters, and KITH_SEED the first seed.
func TestKernelDecidesAsThePolicySays(t *testing.T) {
	const flowsEach = 60
	l := newLab(t)
	l.serve()
	l.openNodePorts()
	seed := fromEnv(t, "KITH_SEED", int(time.Now().Unix()))
	clusters := fromEnv(t, "KITH_CLUSTERS", 8)
	var met kinds
	for i := 0; met.wantMore(i, clusters); i++ {
		r := chance{rand.New(rand.NewPCG(uint64(seed+i), 1))}
		c := r.cluster(l)
		l.enforce(c, l.attachments())
		flows := r.flows(l, flowsEach)
		wrong := l.mismatches(flows, func(f flow) bool { return l.allows(c, f) })
		for _, f := range flows {
			met.count(l.allows(c, f))
		}
		if len(wrong) > 0 {
			pods := len(c.Pods) // shrinking must keep the pods: an attachment without its pod drops everything
			c = random.Shrink(c, func(c policy.Cluster) bool {
				l.enforce(c, l.attachments())
				return len(c.Pods) == pods && len(l.mismatches(wrong[:1], func(f flow) bool { return l.allows(c, f) })) > 0
			})
			t.Fatalf("KITH_SEED=%d KITH_CLUSTERS=1, shrunk for the first flow: %s", seed+i, explain(c, wrong))
		}
	}
	t.Logf("%d flows are allowed, %d are denied, from seed %d", met.allowed, met.denied, seed)
}

// referenceAllows reports whether policy.Decide allows a flow in the directions that this node enforces. The other node
// enforces the policies of its own pods.
func (l *lab) allows(c policy.Cluster, f flow) bool {
	v := policy.Decide(c, f.Flow)
	return (v.Egress.Allowed || !l.local(f.Source)) && (v.Ingress.Allowed || !l.local(f.Destination))
}

func explain(c policy.Cluster, wrong []flow) string {
	var s strings.Builder
	for _, f := range wrong {
		v := policy.Decide(c, f.Flow)
		fmt.Fprintf(&s, "%s: specified %v (egress: %s; ingress: %s), met otherwise\n", f, v.Allowed, v.Egress.Reason, v.Ingress.Reason)
	}
	return s.String() + random.Describe(c)
}
