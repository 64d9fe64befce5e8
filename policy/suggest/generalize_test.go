package suggest

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// suggestWith runs Suggest for the namespace shop, with the options in q.
func (s *scenario) suggestWith(t *testing.T, q Request) Result {
	t.Helper()
	q.Cluster, q.Records, q.Targets = s.Cluster, s.records, []Target{{Namespace: "shop"}}
	q.Directions = []policy.Direction{policy.Ingress, policy.Egress}
	r, err := Suggest(q)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// checkVerdicts evaluates TCP connections of the form FROM>TO:PORT with the suggested policies and a default deny. A
// connection that starts with ! must be denied.
func (s *scenario) checkVerdicts(t *testing.T, r Result, connections ...string) {
	t.Helper()
	c := s.Cluster
	deny := policy.Policy{Namespace: "shop", Name: "deny", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}}
	c.Policies = slices.Concat(s.Policies, r.plainPolicies(), []policy.Policy{deny})
	for _, text := range connections {
		ends, wantDenied := strings.CutPrefix(text, "!")
		from, to, _ := strings.Cut(ends, ">")
		to, port, _ := strings.Cut(to, ":")
		f := policy.Flow{Source: s.resolveEndpoints(t, from)[0].Address, Destination: s.resolveEndpoints(t, to)[0].Address, Protocol: identity.TCP, Port: uint16(mustAtoi(t, port))}
		if v := policy.Decide(c, f); v.Allowed == wantDenied {
			t.Errorf("%s: got allowed %t\n%s", text, v.Allowed, r.fullText())
		}
	}
}

func checkUndecided(t *testing.T, r Result, want ...string) {
	t.Helper()
	if !slices.EqualFunc(r.OpenQuestions, want, strings.Contains) {
		t.Errorf("got undecided %q, want %q\n%s", r.OpenQuestions, want, r.fullText())
	}
}

// deletePods removes the pods whose names have the prefix, and keeps their records.
func (s *scenario) deletePods(prefix string) {
	s.Pods = slices.DeleteFunc(s.Pods, func(p identity.Pod) bool { return strings.HasPrefix(p.Name, prefix) })
}

// startPod adds a pod to shop, at an IP that no recorded pod had.
func (s *scenario) startPod(name, podLabels string) {
	set, _ := labels.ConvertSelectorToLabelsMap(podLabels)
	p := identity.Pod{Namespace: "shop", Name: name, Labels: set, Addresses: kithtest.Addrs(fmt.Sprint("10.244.2.", 200+len(s.Pods)))}
	s.Pods, s.podsByWorkload[name] = append(s.Pods, p), []identity.Pod{p}
}

func TestRulesHoldForTheNextRun(t *testing.T) {
	for name, perRun := range map[string][3]string{
		"key":              {"run_id=monday", "run_id=tuesday", "run_id=wednesday"},
		"number":           {"batch=night-1", "batch=night-2", "batch=night-3"},
		"generated suffix": {"workflow=etl-xkqzp", "workflow=etl-bwmrt", "workflow=etl-cvgdf"},
	} {
		t.Run(name, func(t *testing.T) {
			spec := "shop StatefulSet/db 1 app=db\n"
			for i, run := range []string{"first", "second"} {
				spec += fmt.Sprintf("shop Pod/task-copy-%[1]s 1 component=worker task_id=copy %[2]s\nshop/task-copy-%[1]s > shop/db:5432 1\n"+
					"shop Pod/task-mail-%[1]s 1 component=worker task_id=mail %[2]s\nshop/task-mail-%[1]s > shop/db:25 1\n", run, perRun[i])
			}
			s := newScenario(t, spec)
			s.deletePods("task-")
			r := s.suggestWith(t, Request{})
			s.startPod("next", "component=worker,task_id=copy,"+perRun[2])
			s.checkVerdicts(t, r, "next>shop/db:5432", "!next>shop/db:25")
			if checkUndecided(t, r); !strings.Contains(r.fullText(), "policy shop/task-copy for") {
				t.Errorf("want a policy that is named after all runs:\n%s", r.fullText())
			}
		})
	}
}

func TestRunningPodsOfAnOperatorKeepTheirLabels(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 app=web\nshop Pod/pg-a 2 cluster=pg-16\nshop Pod/pg-b 2 cluster=pg-17\nshop/web > shop/pg-a:5432 9")
	s.checkVerdicts(t, s.suggestWith(t, Request{}), "shop/web>shop/pg-a:5432", "!shop/web>shop/pg-b:5432")
}

func TestLabelOfASingleFinishedRunIsUndecided(t *testing.T) {
	s := newScenario(t, "shop StatefulSet/db 1 app=db\nshop Pod/task 1 batch=monday\nshop/task > shop/db:5432 9")
	s.deletePods("task")
	checkUndecided(t, s.suggestWith(t, Request{}), "shop/task is selected by batch=monday")
}

func TestUnrelatedRunsInAHistoryGetTheirOwnSelectors(t *testing.T) {
	s := newScenario(t, "shop StatefulSet/db 1 app=db\nshop Pod/a 1 component=copy\nshop Pod/b 1 component=mail\nshop/a > shop/db:5432 9\nshop/b > shop/db:25 9")
	for _, r := range s.records {
		r.Source.Pod = map[string]string{"copy": "Pod/*", "mail": "Pod/* (2)"}[r.Source.Labels["component"]]
	}
	s.deletePods("a")
	s.deletePods("b")
	r := s.suggestWith(t, Request{})
	s.startPod("next", "component=copy")
	s.checkVerdicts(t, r, "next>shop/db:5432", "!next>shop/db:25")
}

func TestRulesForNodesCoverAllNodes(t *testing.T) {
	// The pod runs on node-1, so the connections from that node are always allowed.
	s := newScenario(t, "shop Deployment/site 1 app=site\nnode-2 > shop/site:80 9\nshop/site > node-2:9100 9")
	r := s.suggestWith(t, Request{})
	checkUndecided(t, r, "has clients on nodes at 80/TCP", "uses servers on nodes at 9100/TCP")
	s.checkVerdicts(t, r, "node-3>shop/site:80", "shop/site>node-3:9100", "!192.168.0.4>shop/site:80")

	r = s.suggestWith(t, Request{NodeCIDRs: kithtest.Prefixes("192.168.0.0/24")})
	checkUndecided(t, r)
	s.checkVerdicts(t, r, "192.168.0.4>shop/site:80", "shop/site>192.168.0.4:9100", "!192.168.1.4>shop/site:80")
}

func TestClientOnTheAPIServersNodeIsTheAPIServerOnlyForAWebhook(t *testing.T) {
	suggest := func(workload string, q Request) (*scenario, Result) {
		s := newScenario(t, "shop Deployment/site 1 app=site "+workload+"\nnode-2 > shop/site:8443 9")
		s.APIServer = []netip.AddrPort{netip.AddrPortFrom(s.Nodes[1].Addresses[0], 6443)}
		s.records[0].Source.APIServer = true
		return s, s.suggestWith(t, q)
	}
	all := Request{NodeCIDRs: kithtest.Prefixes("192.168.0.0/24")}
	_, r := suggest("https=8443", Request{})
	checkUndecided(t, r, "may be the API server or a pod with hostNetwork")
	s, r := suggest("https=8443", all)
	checkUndecided(t, r)
	s.checkVerdicts(t, r, "node-2>shop/site:8443", "node-3>shop/site:8443")
	s, r = suggest("webhook=8443", all)
	checkUndecided(t, r)
	s.checkVerdicts(t, r, "node-2>shop/site:8443", "!node-3>shop/site:8443")
}

func TestPortWithClientsInManyNetworksIsPublic(t *testing.T) {
	spec := webAndDBSpec + "20.0.2.7 > shop/web:8443 9\n172.16.0.9 > shop/web:443 9\n"
	for n := range minPublicNetworks {
		spec += fmt.Sprintf("%d.0.2.7 > shop/web:443 1\n", 20+n)
	}
	s := newScenario(t, spec)
	s.Nodes = nil // as for a user of one namespace, who does not know the pod range
	r := s.suggestWith(t, Request{})
	checkUndecided(t, r, "few clients on the internet at 8443/TCP", "several public networks at 443/TCP")
	s.checkVerdicts(t, r, "99.1.1.1>shop/web:443", "172.16.0.9>shop/web:443", "!172.16.0.10>shop/web:443", "!10.244.2.99>shop/web:443",
		"20.0.2.7>shop/web:8443", "!99.1.1.1>shop/web:8443")
}

func TestOnlyAPortThatMayServePartnersIsUndecided(t *testing.T) {
	spec := webAndDBSpec + "40.0.2.7 > shop/web:443 1\n"
	for n := range 8 {
		spec += fmt.Sprintf("%[1]d.0.2.7 > shop/web:443 1\n%[1]d.0.2.7 > shop/web:8443 1\n", 20+n)
	}
	s := newScenario(t, spec)
	r := s.suggestWith(t, Request{})
	checkUndecided(t, r, "several public networks at 8443/TCP;")
	s.checkVerdicts(t, r, "99.1.1.1>shop/web:443", "99.1.1.1>shop/web:8443")
}

func TestDeniedConnectionsAreUndecidedUntilRulesAreRequested(t *testing.T) {
	// After a change of its labels, the new pods of a Deployment are denied.
	for name, newLabels := range map[string]string{"application": "app=frontend", "other label": "app=web part=b"} {
		t.Run(name, func(t *testing.T) {
			s := newScenario(t, "shop Deployment/web 1 app=web part=a\nshop StatefulSet/db 1 app=db\nshop/web > shop/db:5432 9")
			allowed := []policy.Peer{{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": "web", "part": "a"})}}
			s.Policies = []policy.Policy{
				{Namespace: "shop", Name: "out", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{{AllPeers: true, AllPorts: true}}},
				{Namespace: "shop", Name: "db", Subject: labels.SelectorFromSet(labels.Set{"app": "db"}), Ingress: &policy.Rules{{Peers: allowed, AllPorts: true}}},
			}
			s.deletePods("web")
			s.startPod("web-6f-new", strings.ReplaceAll(newLabels, " ", ",")+",pod-template-hash=6f")
			s.addConnections(t, strings.Fields("web-6f-new > shop/db:5432 9"))
			s.records[len(s.records)-1].Verdict = flow.Denied

			r := s.suggestWith(t, Request{})
			checkUndecided(t, r, "generate their rules with --denied")
			s.checkVerdicts(t, r, "!web-6f-new>shop/db:5432")
			r = s.suggestWith(t, Request{IncludeDenied: true})
			checkUndecided(t, r)
			s.checkVerdicts(t, r, "web-6f-new>shop/db:5432", "!web-6f-new>shop/db:22")
		})
	}
}

func TestConnectionThatAnotherNamespaceDeniesGetsNoRule(t *testing.T) {
	s := newScenario(t, webAndDBSpec+"data StatefulSet/store 1 app=store\nshop/web > data/store:443 9")
	s.Policies = []policy.Policy{{Namespace: "data", Name: "deny", Subject: labels.Everything(), Ingress: &policy.Rules{}}}
	s.records[len(s.records)-1].Verdict = flow.Denied
	r := s.suggestWith(t, Request{IncludeDenied: true})
	if checkUndecided(t, r, "belong to other workloads"); len(r.Omissions) != 1 || strings.Contains(r.fullText(), "app=store") {
		t.Errorf("want the connection left out:\n%s", r.fullText())
	}
}

func TestConnectionToThePodsOwnNodeGetsARule(t *testing.T) {
	s := newScenario(t, "shop Deployment/operator 1 app=operator\nshop/operator > node-1:6443 9")
	s.APIServer = []netip.AddrPort{netip.AddrPortFrom(s.Nodes[0].Addresses[0], 6443)}
	r := s.suggestWith(t, Request{})
	s.startPod("moved", "app=operator")
	s.checkVerdicts(t, r, "moved>node-1:6443", "!moved>node-1:22")
}

func TestRulesCoverBothReleasesOfABlueGreenDeployment(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 app=web\nshop Deployment/blue 1 app=api color=blue\nshop Deployment/green 1 app=api color=green\nshop/web > shop/blue:80 9")
	s.checkVerdicts(t, s.suggestWith(t, Request{}), "shop/web>shop/green:80", "!shop/green>shop/web:80")
}

func TestIPsFromAnUninspectedNameServerAreUndecided(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 app=web\nshop/web > 198.51.100.53:53 9\nshop/web > 203.0.113.7:443 9")
	checkUndecided(t, s.suggestWith(t, Request{}), "uses the name server 198.51.100.53")
	checkUndecided(t, s.suggestWith(t, Request{ByAddress: true}))
}

func TestStatefulSetWithOneReplicaAndNoPortGetsANote(t *testing.T) {
	for replicas, want := range map[string]bool{"1": true, "2": false} {
		s := newScenario(t, "shop Deployment/web 1 app=web\nshop StatefulSet/db "+replicas+" app=db\nshop/web > shop/db:80 9")
		if notes := s.suggestWith(t, Request{}).Notes; strings.Contains(fmt.Sprint(notes), "has one replica") != want {
			t.Errorf("%s replicas: got the notes %q", replicas, notes)
		}
	}
}

func TestSelectorAvoidsTheNumberOfAReplica(t *testing.T) {
	s := newScenario(t, "shop Pod/driver 1 spark-app-name=etl spark-role=driver\nshop Pod/exec 1 spark-app-name=etl spark-exec-id=1 spark-role=executor\nshop/exec > shop/driver:7078 9")
	r := s.suggestWith(t, Request{})
	s.startPod("second", "spark-app-name=etl,spark-exec-id=2,spark-role=executor")
	s.checkVerdicts(t, r, "second>shop/driver:7078")
}

func TestHookWithOnlyItsReleasesLabelsDoesNotMergeTheRelease(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 release=shop app=web\nshop Deployment/db 1 release=shop app=db\nshop Job/migrate 1 release=shop\n"+
		"shop/web > shop/db:5432 9\nshop/migrate > shop/db:5432 1\nshop/web > 203.0.113.7:443 9")
	s.checkVerdicts(t, s.suggestWith(t, Request{}), "shop/migrate>shop/db:5432", "shop/web>shop/db:5432", "!shop/db>203.0.113.7:443", "!shop/db>shop/web:5432")
}

func TestNameThatNoRuleCanHoldIsUndecided(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 app=web\nshop/web > 203.0.113.7:443 9")
	for i := range s.records {
		s.records[i].Destination.Domain = strings.Repeat("a", 60) + ".elb.example.com"
	}
	checkUndecided(t, s.suggestWith(t, Request{}), "allow a parent domain with kith.network/subdomains-of")
}

// A stored history may have merged nine clients of a VPN in 100.64.0.0/10 into 100.0.0.0/8.
func TestMergedPrivateClientsDoNotProveAPublicPort(t *testing.T) {
	for _, tt := range []struct {
		cidr                 string
		isUndecided, hasNote bool
	}{{"100.0.0.0/8", true, true}, {"172.0.0.0/8", true, true}, {"20.0.0.0/8", false, false}, {"0.0.0.0/0", false, true}} {
		s := newScenario(t, webAndDBSpec+"20.0.2.7 > shop/web:443 9\n")
		cidrs := kithtest.Prefixes(tt.cidr)
		for i, record := range s.records {
			if record.Source.Owner == nil {
				s.records[i].Source = flow.Endpoint{Address: cidrs[0].Addr(), Summary: &flow.EndpointSummary{Name: "*", CIDRs: cidrs}}
			}
		}
		r := s.suggestWith(t, Request{})
		if got := len(r.OpenQuestions) > 0; got != tt.isUndecided {
			t.Errorf("%s: got the undecided rules %q, want one: %t", tt.cidr, r.OpenQuestions, tt.isUndecided)
		}
		if got := strings.Contains(fmt.Sprint(r.Notes), "denies private IPs"); got != tt.hasNote {
			t.Errorf("%s: got the notes %q, want one on private IPs: %t", tt.cidr, r.Notes, tt.hasNote)
		}
	}
}
