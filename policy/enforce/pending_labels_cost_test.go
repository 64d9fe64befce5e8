package enforce

import (
	"fmt"
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// compilerWithServers returns a compiler with 100 local pods, each of which has its own policy.
func compilerWithServers() *compile.Compiler {
	c := compile.NewCompiler()
	c.PutNamespace(identity.Namespace{Name: "shop"})
	c.PutNamespace(identity.Namespace{Name: "other"})
	clients := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Set{"app": "client"}.AsSelector()}
	for i := range 100 {
		name := fmt.Sprint("server", i)
		p := identity.Pod{Namespace: "shop", Name: name, Labels: labels.Set{"app": name}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, byte(10 + i)})}}
		c.PutPod(p)
		c.PutAttachment(compile.Attachment{Interface: fmt.Sprintf("kith-%010d", i), Pod: p.Key(), Addresses: p.Addresses})
		c.PutPolicy(policy.Policy{
			Namespace: "shop", Name: name, Subject: labels.SelectorFromSet(p.Labels), Ingress: &policy.Rules{{AllPorts: true, Peers: []policy.Peer{clients}}},
		})
	}
	return c
}

func TestUnrelatedPendingPodDoesNotReinstallLocalPods(t *testing.T) {
	c, count := compilerWithServers(), 0
	allocationsFor := func(pendingApp string) float64 {
		return testing.AllocsPerRun(5, func() {
			count++
			pending := new(identity.MakeLabels(labels.Set{"app": pendingApp}))
			c.PutPod(identity.Pod{Namespace: "other", Name: "changing", Labels: labels.Set{"run": fmt.Sprint(count)}, PendingLabels: pending})
			c.Commit()
		})
	}
	if unrelated, selected := allocationsFor("other"), allocationsFor("client"); unrelated > selected/10 {
		t.Errorf("got %v allocations for a pod that no policy selects, want at most a tenth of the %v for a selected pod", unrelated, selected)
	}
}
