package enforce

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

const testClosingPeriod = time.Minute

// closingLab is an Input whose label changes stay deferred, with one attached pod that no policy selects.
type closingLab struct {
	*Input
	table *memoryTable
	pod   identity.Pod
}

func startClosingLab(t *testing.T) *closingLab {
	l := &closingLab{table: &memoryTable{}, pod: identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Labels: map[string]string{"app": "api"}}}
	e, _ := startEnforcerWithOptions(t, l.table, Options{ClosingPeriod: testClosingPeriod})
	l.Input = NewInput(e.log, e, upToDateSources(), func() int { return 1 })
	e.MarkSynced()
	l.apply(func(c *compile.Compiler) {
		c.SetNetwork(closingNetwork())
		c.PutNamespace(identity.Namespace{Name: "shop"})
		c.PutPod(l.pod)
		c.PutAttachment(ConvertAttachment(testAttachment))
	})
	l.barrier.enable()
	time.Sleep(time.Hour) // the period must not count from the last write
	return l
}

func closingNetwork(gateways ...egress.EgressGateway) compile.Network {
	return compile.Network{Node: "n1", Nodes: []policy.Node{{Name: "n1", PodCIDRs: parsePrefixes("10.244.1.0/24")}}, Egress: egress.Rules{Objects: gateways}}
}

func (l *closingLab) apply(change func(*compile.Compiler)) {
	l.enforcer.Update(change)
	synctest.Wait()
}

func (l *closingLab) deletePod(c *compile.Compiler) {
	l.barrier.applyPods(identity.PodChange{Delete: []identity.PodKey{l.pod.Key()}}, c)
}

func (l *closingLab) state(t *testing.T) string {
	have, err := l.table.Read(t.Context())
	switch {
	case err != nil:
		return err.Error()
	case len(have.Sets[ruleset.SetUnblocked].Elements) == 0:
		return "blocked"
	case len(have.Sets[ruleset.SetSubjects4].Elements) == 0:
		return "open"
	}
	return "closing"
}

func isolating(pods labels.Set) policy.Policy {
	return policy.Policy{Namespace: "shop", Name: "isolate", Subject: pods.AsSelector(), Ingress: &policy.Rules{}}
}

func TestDeletedPodIsBlockedAfterItsClosingPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startClosingLab(t)
		l.apply(func(c *compile.Compiler) {
			l.deletePod(c)
			c.PutPolicy(isolating(labels.Set{"app": "other"}))
			c.PodSyncScope(identity.Pod{Namespace: "shop", Name: "other"}) // compiles before the write
		})
		time.Sleep(testClosingPeriod - time.Second)
		l.apply(func(c *compile.Compiler) {
			if c.IsUnblocked(testAttachment.HostInterface) {
				t.Error("Opened: got true for a closing pod, want false")
			}
		})
		if got := l.state(t); got != "closing" {
			t.Errorf("just before the end of the period: got a pod that is %s, want closing", got)
		}
		time.Sleep(2 * time.Second)
		if got := l.state(t); got != "blocked" {
			t.Errorf("after the period: got a pod that is %s, want blocked", got)
		}
	})
}

func TestOnlyAPodThatNothingSelectsClosesInOrder(t *testing.T) {
	type steps = []func(*closingLab, *compile.Compiler)
	put := func(p policy.Policy) func(*closingLab, *compile.Compiler) {
		return func(_ *closingLab, c *compile.Compiler) { c.PutPolicy(p) }
	}
	ofPod, audited := isolating(labels.Set{"app": "api"}), isolating(labels.Set{"app": "api"})
	audited.Mode = policy.Audit
	quarantine := labels.Set{"quarantine": "true"}
	ofNamespace := policy.Policy{Tier: policy.Admin, Name: "quarantine", Namespaces: quarantine.AsSelector(), Subject: labels.Everything(), Ingress: &policy.Rules{}}
	deletePod := (*closingLab).deletePod
	deletePolicy := func(_ *closingLab, c *compile.Compiler) { c.DeletePolicy(ofPod.Key()) }
	deleteBoth := func(l *closingLab, c *compile.Compiler) { deletePolicy(l, c); deletePod(l, c) }
	putPod := func(uid string, set labels.Set) func(*closingLab, *compile.Compiler) {
		return func(l *closingLab, c *compile.Compiler) {
			l.barrier.applyPods(identity.PodChange{Put: []identity.Pod{{Namespace: "shop", Name: "api", UID: uid, Labels: set}}}, c)
		}
	}
	relist := func(pods ...identity.Pod) func(*closingLab, *compile.Compiler) {
		return func(l *closingLab, c *compile.Compiler) {
			l.barrier.applyPods(identity.PodChange{All: true, Put: pods}, c)
		}
	}
	listed := func(uid string) identity.Pod {
		return identity.Pod{Namespace: "shop", Name: "api", UID: uid, Labels: labels.Set{"app": "api"}}
	}
	relabelNamespace := func(l *closingLab, c *compile.Compiler) {
		l.barrier.applyNamespaces(identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop", Labels: quarantine}}}, c)
	}
	auditNamespace := func(l *closingLab, c *compile.Compiler) {
		l.barrier.applyNamespaces(identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop", Mode: "audit"}}}, c)
	}
	// A relabeled pod waits if it may become the allowed peer of another local pod.
	addServer := func(_ *closingLab, c *compile.Compiler) {
		c.PutPod(identity.Pod{Namespace: "shop", Name: "server", Labels: labels.Set{"app": "server"}})
		c.PutAttachment(compile.Attachment{Pod: identity.PodKey{Namespace: "shop", Name: "server"}, Interface: "kith-server"})
		p := isolating(labels.Set{"app": "server"})
		p.Ingress = &policy.Rules{{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: quarantine.AsSelector()}}}}
		c.PutPolicy(p)
	}
	for name, c := range map[string]struct {
		steps steps
		want  string
	}{
		"deletion":                     {steps{deletePod}, "closing"},
		"replacement":                  {steps{putPod("u2", nil)}, "closing"},
		"deletion after a list":        {steps{relist(listed("u1")), deletePod}, "closing"},
		"list after the deletion":      {steps{deletePod, relist()}, "closing"},
		"missing from a list":          {steps{relist()}, "blocked"},
		"replaced in a list":           {steps{relist(listed("u2"))}, "blocked"},
		"policy in audit mode":         {steps{put(audited), deletePod}, "closing"},
		"policy of another pod":        {steps{addServer, deletePod}, "closing"},
		"waiting namespace mode":       {steps{addServer, auditNamespace, deletePod}, "closing"},
		"the mirror pod returns":       {steps{deletePod, putPod("u1", nil)}, "open"},
		"policy":                       {steps{put(ofPod), deletePod}, "blocked"},
		"policy deleted with the pod":  {steps{put(ofPod), deleteBoth}, "blocked"},
		"policy deleted after the pod": {steps{put(ofPod), deletePod, deletePolicy}, "blocked"},
		"policy created after the pod": {steps{deletePod, put(ofPod), deletePolicy}, "blocked"},
		"waiting pod labels":           {steps{addServer, putPod("u1", quarantine), deletePod}, "blocked"},
		"waiting namespace labels":     {steps{put(ofNamespace), deletePod, relabelNamespace}, "blocked"},
		"pod labels after a long wait": {steps{func(l *closingLab, c *compile.Compiler) {
			l.pod.PendingLabels = new(identity.MakeLabels(quarantine))
			c.PutPod(l.pod)
		}, deletePod}, "blocked"},
		"applied namespace labels": {steps{put(ofNamespace), deletePod, func(_ *closingLab, c *compile.Compiler) {
			c.PutNamespace(identity.Namespace{Name: "shop", Labels: quarantine})
		}}, "blocked"},
		"deleted namespace": {steps{deletePod, func(_ *closingLab, c *compile.Compiler) { c.DeleteNamespace("shop") }}, "blocked"},
		"DEL":               {steps{deletePod, func(_ *closingLab, c *compile.Compiler) { c.DeleteAttachment(testAttachment.HostInterface) }}, "blocked"},
		"EgressGateway": {steps{func(_ *closingLab, c *compile.Compiler) {
			c.SetNetwork(closingNetwork(egress.EgressGateway{Name: "all"}))
		}, deletePod}, "blocked"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := startClosingLab(t)
				for _, step := range c.steps {
					l.apply(func(c *compile.Compiler) { step(l, c) })
				}
				if got := l.state(t); got != c.want {
					t.Errorf("got a pod that is %s, want %s", got, c.want)
				}
			})
		})
	}
}

// The enforcer's queue keeps only a pod's latest change, so the compiler may never get the pod's last labels.
func TestRelabelingJustBeforeTheDeletionPreventsClosing(t *testing.T) {
	quarantine := labels.Set{"quarantine": "true"}
	for name, c := range map[string]struct {
		lastLabels labels.Set
		isReplaced bool
		want       string
	}{
		"same labels":           {labels.Set{"app": "api"}, false, "closing"},
		"same labels, replaced": {labels.Set{"app": "api"}, true, "closing"},
		"new labels":            {quarantine, false, "blocked"},
		"new labels, replaced":  {quarantine, true, "blocked"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := startClosingLab(t)
				l.Network(closingNetwork(), func(netip.Prefix) bool { return true })
				l.apply(func(r *compile.Compiler) { r.PutPolicy(isolating(quarantine)) })
				last := l.pod
				last.Node, last.Labels = "n1", c.lastLabels
				l.apply(func(*compile.Compiler) { // keeps the enforcer busy
					l.Pods(identity.PodChange{Put: []identity.Pod{last}})
					l.Pods(identity.PodChange{Delete: []identity.PodKey{last.Key()}})
					if c.isReplaced {
						l.Pods(identity.PodChange{Put: []identity.Pod{{Namespace: "shop", Name: "api", UID: "u2", Node: "n1"}}})
					}
				})
				if got := l.state(t); got != c.want {
					t.Errorf("got a pod that is %s, want %s", got, c.want)
				}
			})
		})
	}
}
