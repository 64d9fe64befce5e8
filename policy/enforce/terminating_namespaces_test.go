package enforce

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// shopPods returns the local pods "api" and "web", with their attachments.
func shopPods() (pods []identity.Pod, attachments []compile.Attachment) {
	for i, name := range []string{"api", "web"} {
		ips := []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, byte(10 + i)})}
		p := identity.Pod{Namespace: "shop", Name: name, UID: name, Node: "n1", Labels: labels.Set{"app": name}, Addresses: ips}
		pods = append(pods, p)
		attachments = append(attachments, compile.Attachment{
			Pod: p.Key(), UID: name, Interface: "kith-" + name, MAC: ruleset.MAC{2, 0, 0, 0, 0, byte(i)}, Addresses: ips,
		})
	}
	return pods, attachments
}

// runAgent starts an enforcer on a table, passes it the later changes of namespaces, and stops it.
func runAgent(t *testing.T, table *memoryTable, shop identity.Namespace, policies []policy.Policy, later ...identity.NamespaceChange) {
	runAgentAt(t, time.Time{}, table, shop, policies, later...)
}

func runAgentAt(t *testing.T, start time.Time, table *memoryTable, shop identity.Namespace, policies []policy.Policy, later ...identity.NamespaceChange) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(start))
		e, _ := startEnforcer(t, table)
		in := NewInput(e.log, e, upToDateSources(), func() int { return 1 })
		pods, attachments := shopPods()
		in.Network(closingNetwork(), func(netip.Prefix) bool { return true })
		in.Namespaces(identity.NamespaceChange{All: true, Put: []identity.Namespace{shop}})
		in.Pods(identity.PodChange{All: true, Put: pods})
		e.Update(func(c *compile.Compiler) { c.ReplaceAttachments(attachments); c.ReplacePolicies(policies) })
		go func() { _ = in.Run(t.Context()) }()
		if err := in.CompleteStartup(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for _, c := range later {
			in.Namespaces(c)
			synctest.Wait()
		}
		time.Sleep(time.Minute)
	})
}

// deniedDirections lists the pods and directions in which a table denies connections with an outside host.
func deniedDirections(t *testing.T, table *memoryTable) string {
	return deniedDirectionsAt(t, time.Time{}, table)
}

func deniedDirectionsAt(t *testing.T, now time.Time, table *memoryTable) string {
	rules, err := table.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, attachments := shopPods()
	paths, outside := sim.ForNode(closingNetwork(), attachments, compiletest.MemoryTable(rules)).At(now), netip.MustParseAddr("203.0.113.1")
	var denied []string
	for _, a := range attachments {
		for d, f := range []policy.Flow{policy.Ingress: {Source: outside, Destination: a.Addresses[0]}, policy.Egress: {Source: a.Addresses[0], Destination: outside}} {
			f.Protocol, f.Port = identity.TCP, 80
			if passes, _, err := paths.IsDelivered(f); err != nil {
				t.Fatal(err)
			} else if !passes {
				denied = append(denied, fmt.Sprint(a.Pod.Name, ":", policy.Direction(d)))
			}
		}
	}
	return fmt.Sprint(denied)
}

func TestPodsOfTerminatingNamespaceStayIsolatedAfterRestart(t *testing.T) {
	type policies = []policy.Policy
	active, terminating := identity.Namespace{Name: "shop"}, identity.Namespace{Name: "shop", Terminating: true}
	ofAPI := isolating(labels.Set{"app": "api"})
	ofEgress := policy.Policy{Namespace: "shop", Name: "egress", Subject: labels.Everything(), Egress: &policy.Rules{}}
	allowing, scheduled, audited := ofAPI, ofAPI, ofAPI
	allowing.Ingress = &policy.Rules{{AllPeers: true, AllPorts: true}}
	scheduled.Window.Until = time.Now().Add(time.Hour)
	audited.Mode = policy.Audit
	admin := policy.Policy{Tier: policy.Admin, Name: "ssh", Namespaces: labels.Everything(), Subject: labels.Everything(), Ingress: &policy.Rules{
		{Action: policy.Deny, AllPeers: true, Ports: []policy.Port{{Protocol: identity.TCP, First: 22, Last: 22}}},
	}}
	recreation := identity.NamespaceChange{Put: []identity.Namespace{active}}
	for name, c := range map[string]struct {
		before, after policies
		isRebooted    bool
		later         []identity.NamespaceChange
		want          string
	}{
		"ingress of one pod":       {before: policies{ofAPI}, want: "[api:ingress]"},
		"egress of all pods":       {before: policies{ofEgress}, want: "[api:egress web:egress]"},
		"scheduled policy":         {before: policies{scheduled}, want: "[api:ingress]"},
		"no policy":                {want: "[]"},
		"policy in audit mode":     {before: policies{audited}, want: "[]"},
		"policy that still exists": {before: policies{allowing}, after: policies{allowing}, want: "[]"},
		"only a cluster policy":    {before: policies{admin}, after: policies{admin}, want: "[]"},
		"no table after a reboot":  {isRebooted: true, want: "[api:ingress api:egress web:ingress web:egress]"},
		"namespace changes":        {before: policies{ofAPI}, later: []identity.NamespaceChange{{All: true, Put: []identity.Namespace{terminating}}}, want: "[api:ingress]"},
		"namespace is recreated":   {before: policies{ofAPI}, later: []identity.NamespaceChange{recreation}, want: "[]"},
	} {
		t.Run(name, func(t *testing.T) {
			table := &memoryTable{}
			if !c.isRebooted {
				runAgent(t, table, active, c.before)
			}
			for restart := range 2 {
				runAgent(t, table, terminating, c.after, c.later...)
				if got := deniedDirections(t, table); got != c.want {
					t.Errorf("restart %d: got the denials %s, want %s", restart, got, c.want)
				}
			}
		})
	}
}

func TestRestartAppliesPolicyDeletionOfActiveNamespace(t *testing.T) {
	table, shop := &memoryTable{}, identity.Namespace{Name: "shop"}
	runAgent(t, table, shop, []policy.Policy{isolating(labels.Set{"app": "api"})})
	runAgent(t, table, shop, nil)
	if got := deniedDirections(t, table); got != "[]" {
		t.Errorf("got the denials %s, want none", got)
	}
}

func TestRelabeledPodDoesNotExemptAnIsolatedOne(t *testing.T) {
	table := &memoryTable{}
	runAgent(t, table, identity.Namespace{Name: "shop"}, []policy.Policy{isolating(labels.Set{"app": "api"})})
	synctest.Test(t, func(t *testing.T) {
		e, _ := startEnforcer(t, table)
		in := NewInput(e.log, e, upToDateSources(), func() int { return 1 })
		pods, attachments := shopPods()
		pods[1].Labels = pods[0].Labels // while the agent was stopped
		in.Network(closingNetwork(), func(netip.Prefix) bool { return true })
		in.Namespaces(identity.NamespaceChange{All: true, Put: []identity.Namespace{{Name: "shop", Terminating: true}}})
		in.Pods(identity.PodChange{All: true, Put: pods})
		e.Update(func(c *compile.Compiler) { c.ReplaceAttachments(attachments) })
		if err := in.CompleteStartup(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
	})
	if got, want := deniedDirections(t, table), "[api:ingress web:ingress]"; got != want {
		t.Errorf("got the denials %s, want %s", got, want)
	}
}

func TestRestartCutsNoAllowedTrafficOfTerminatingNamespace(t *testing.T) {
	hour := func(h int) time.Time { return time.Date(2001, 1, 1, h, 0, 0, 0, time.UTC) }
	for window, denialsByHour := range map[policy.EnforcementWindow][]string{
		{From: hour(1)}:  {"[]", "[api:ingress]", "[api:ingress]"},
		{Until: hour(1)}: {"[api:ingress]", "[]", "[]"},
	} {
		scheduled := isolating(labels.Set{"app": "api"})
		scheduled.Window = window
		for name, after := range map[string][]policy.Policy{"existing policy": {scheduled}, "deleted policy": nil} {
			for _, restart := range []int{0, 2} {
				table := &memoryTable{}
				runAgent(t, table, identity.Namespace{Name: "shop"}, []policy.Policy{scheduled})
				for range 2 {
					runAgentAt(t, hour(restart), table, identity.Namespace{Name: "shop", Terminating: true}, after)
					for h := restart; h < len(denialsByHour); h++ {
						if got := deniedDirectionsAt(t, hour(h), table); got != denialsByHour[h] {
							t.Errorf("%s %v, restart at hour %d: got the denials %s at hour %d, want %s", name, window, restart, got, h, denialsByHour[h])
						}
					}
				}
			}
		}
	}
}
