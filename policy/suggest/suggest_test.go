package suggest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/random"
)

// fullText renders the policies, rule names, omitted connections and notes of r, for substring checks.
func (r Result) fullText() string {
	var b strings.Builder
	b.WriteString(random.Describe(policy.Cluster{Policies: r.plainPolicies()}))
	for _, p := range r.Policies {
		fmt.Fprintf(&b, "for %s\n", p.Description)
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			if p.RulesFor(d) != nil {
				for _, rule := range *p.RulesFor(d) {
					fmt.Fprintf(&b, "%s: %s\n", d, rule.Name)
				}
			}
		}
	}
	for _, l := range r.Omissions {
		fmt.Fprintf(&b, "left out: %s\n", l)
	}
	return b.String() + strings.Join(slices.Concat(r.Notes, r.OpenQuestions), "\n")
}

// webAndDBSpec is the base scenario of most tests: web pods that connect to a database.
const webAndDBSpec = "shop Deployment/web 2 app=web\nshop StatefulSet/db 2 app=db postgres=5432\nshop/web > shop/db:5432 20\n"

// TestAnomalousTrafficIsOmittedFromSuggestions checks each reason for leaving a connection out of the suggested
// policies.
func TestAnomalousTrafficIsOmittedFromSuggestions(t *testing.T) {
	scan := "den Deployment/thief 1 app=thief\n"
	for port := range 12 {
		scan += fmt.Sprintf("den/thief > shop/db:%d 2\n", 5430+port)
	}
	for _, tt := range []struct{ name, extraSpec, want string }{
		{"once", "shop/db > 192.0.2.7:443 1", "left out: shop/db → 192.0.2.7 443/TCP, once: only one connection was recorded"},
		{"scan", scan, "left out: den/thief → shop/db at many ports, 24 times: this looks like a port scan"},
		{"ping", "shop/db > shop/web:0/ICMP 50", "left out: shop/db → shop/web ICMP, 50 times: only a rule for all ports would allow ICMP"},
		{"pod without labels", "den Pod/x 1\nden/x > shop/db:5432 50", "left out: den/x → shop/db 5432/TCP, 50 times: den/x has no label that a policy could select"},
		{"IP of an unknown pod", "10.244.2.99 > shop/db:5432 50", "left out: outside the cluster → shop/db 5432/TCP, 50 times: no pod is known to have had the address 10.244.2.99"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario(t, webAndDBSpec+tt.extraSpec)
			if r := s.suggest(t, Target{Namespace: "shop"}); !strings.Contains(r.fullText(), tt.want) || len(r.Omissions) != 1 || r.AllowedCount != 20 {
				t.Errorf("lacks %q\n%s", tt.want, r.fullText())
			}
		})
	}
	s := newScenario(t, webAndDBSpec+"shop/db > 192.0.2.7:443 1")
	s.records = append(s.records, s.records...) // as if read from two overlapping files
	if r := s.suggest(t, Target{Namespace: "shop"}); len(r.Omissions) != 1 || r.AllowedCount != 20 {
		t.Errorf("duplicate records were counted twice:\n%s", r.fullText())
	}
	r, err := Suggest(Request{Cluster: s.Cluster, Records: s.records, Targets: []Target{{"shop", ""}}, Directions: []policy.Direction{policy.Egress}, IncludeRare: true})
	if err != nil || len(r.Omissions) > 0 || !strings.Contains(r.fullText(), "192.0.2.7/32") {
		t.Errorf("with Rare: got error %v, want the single connection allowed\n%s", err, r.fullText())
	}
}

// TestDeniedAndUnansweredTrafficIsOmittedFromSuggestions covers traffic that was denied when recorded, traffic that got
// no reply, and traffic that only the current policies deny.
func TestDeniedAndUnansweredTrafficIsOmittedFromSuggestions(t *testing.T) {
	s := newScenario(t, webAndDBSpec+"shop/db > shop/web:80 40")
	for i := range s.records {
		if r := &s.records[i]; r.Destination.Port == 80 && r.Direction == flow.Ingress {
			r.Verdict = flow.Denied
			r.Decision = &flow.Decision{Reason: "no rule"}
			r.FinalStats = nil
		}
	}
	if r := s.suggest(t, Target{Namespace: "shop"}); !strings.Contains(r.fullText(), "shop/db → shop/web 80/TCP, 40 times: it was denied: no rule") {
		t.Error(r.fullText())
	}
	s = newScenario(t, webAndDBSpec+"shop/db > shop/web:80 40")
	for i := range s.records {
		if s.records[i].Destination.Port == 80 {
			s.records[i].FinalStats = &flow.FinalStats{}
		}
	}
	if r := s.suggest(t, Target{Namespace: "shop"}); !strings.Contains(r.fullText(), "40 times: the destination did not respond") {
		t.Error(r.fullText())
	}
	s = newScenario(t, webAndDBSpec)
	s.Policies = []policy.Policy{{Namespace: "shop", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}}}
	if r := s.suggest(t, Target{Namespace: "shop"}); !strings.Contains(r.fullText(), "current policies deny it: shop/db-") || len(r.Policies) > 0 {
		t.Error(r.fullText())
	}
}

// TestSuggestionsDoNotDuplicateExistingPolicies checks that traffic that is already allowed gets no rule, and that
// policy names are not reused.
func TestSuggestionsDoNotDuplicateExistingPolicies(t *testing.T) {
	s := newScenario(t, webAndDBSpec+"shop/web > 198.51.100.7:443 30")
	web := labels.SelectorFromSet(labels.Set{"app": "web"})
	s.Policies = []policy.Policy{
		{Namespace: "shop", Name: "web", Subject: web, Ingress: &policy.Rules{}},
		{Namespace: "shop", Name: "open", Subject: labels.SelectorFromSet(labels.Set{"app": "db"}), Ingress: &policy.Rules{{AllPeers: true, AllPorts: true}}},
		{Tier: policy.Admin, Name: "names", Namespaces: labels.Everything(), Subject: web, Egress: &policy.Rules{
			{Peers: []policy.Peer{{Domains: []policy.Domain{"*.example.com"}}}, AllPorts: true},
			{Action: policy.Deny, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: kithtest.Prefixes("0.0.0.0/0")[0], Except: kithtest.Prefixes("10.0.0.0/8")}}}, AllPorts: true},
		}},
	}
	r := s.suggest(t, Target{"shop", "web"}, Target{"shop", "StatefulSet/d*"})
	for _, want := range []string{
		"policy shop/web-extra for {app=web}\n  egress\n    0: Accept pods {app=db} here", "policy shop/db for {app=db}\n  egress\n",
		"current policies already isolate shop/web, shop/db:",
	} {
		if !strings.Contains(r.fullText(), want) {
			t.Errorf("lacks %q", want)
		}
	}
	if strings.Contains(r.fullText(), "198.51.100.7") || len(r.Omissions) > 0 {
		t.Error("want neither a rule nor an omission for traffic that a domain name rule already allows")
	}
	if t.Failed() {
		t.Log(r.fullText())
	}
}

// TestWidenedRuleHasExplanatoryName checks the Name of rules that allow more than was recorded, and of rules for node
// IPs.
func TestWidenedRuleHasExplanatoryName(t *testing.T) {
	servers, ports := "", ""
	for n := range 40 {
		servers += fmt.Sprintf("shop/web > %d.0.2.7:443 2\n", 20+n)
	}
	for n := range 11 {
		ports += fmt.Sprintf("shop/web > shop/db:%d 30\n", 7000+2*n)
	}
	for _, tt := range []struct{ name, extraSpec, want, wantRuleName string }{
		{"servers", servers, "0.0.0.0/0 except [10.244.0.0/16]", "outside the cluster\n40 addresses were seen: 0.0.0.0/0 covers them"},
		{"ports", ports, "{TCP 7000 7020 }", "11 ports were seen from 7000 to 7020"},
		{"network", "shop/db > 192.0.2.1:443 9\nshop/db > 192.0.2.2:443 9\nshop/db > 192.0.2.3:443 9", "192.0.2.0/30 except []", "3 addresses of 192.0.2.0/30 were seen"},
		{"namespace", "den Job/a 1 app=a\nden Job/b 1 app=b\nden Job/c 1 app=c\nden/a > shop/db:80 9\nden/b > shop/db:80 9\nden/c > shop/db:80 9", "pods {} of namespaces {kubernetes.io/metadata.name=den}", "all pods of den"},
		{"nodes", "node-2 > shop/web:80 40\nshop/web > node-1:6443 40", "Accept 192.168.0.1/32 except []; all ports false, ports [{TCP 6443", "egress: the Kubernetes API, on nodes"},
	} {
		r := newScenario(t, webAndDBSpec+tt.extraSpec).suggest(t, Target{Namespace: "shop"})
		if !strings.Contains(r.fullText(), tt.want) || !strings.Contains(r.fullText(), tt.wantRuleName) {
			t.Errorf("%s: lacks %q or %q\n%s", tt.name, tt.want, tt.wantRuleName, r.fullText())
		}
	}
}

// TestFlowIsAttributedToRecordedPodAfterIPReuse checks that a flow is attributed to the pod named in its record, even
// if a rollout has since given the IP to another pod.
func TestFlowIsAttributedToRecordedPodAfterIPReuse(t *testing.T) {
	s := newScenario(t, "shop Deployment/web 1 app=web http=80\nshop Deployment/api 1 app=api\nshop/api > shop/web:80 20\n")
	web, api := &s.Pods[0], &s.Pods[1]
	web.Name, api.Name = "web-6f-new", "api-6f-new"
	web.Addresses, api.Addresses = api.Addresses, web.Addresses
	for _, p := range []*identity.Pod{web, api} {
		p.Created = s.now.Add(-time.Hour)
	}
	r := s.suggest(t, Target{Namespace: "shop"})
	if !strings.Contains(r.fullText(), "pods {app=api} here; all ports false, ports [{TCP 0 0 http}]") || !strings.Contains(r.fullText(), "workloads that started before the first record and may have unrecorded open connections: shop/api, shop/web") {
		t.Error(r.fullText())
	}
}

// TestWarningOfUnrecordedConnectionsIsPerNode checks that the old records of one node do not hide that those of another
// begin after its pods started, as they do after a restart of its agent.
func TestWarningOfUnrecordedConnectionsIsPerNode(t *testing.T) {
	s := newScenario(t, "shop Deployment/api 1 app=api\nshop Deployment/web 1 app=web\nshop/api > shop/web:80 20\n")
	for i := range s.Pods {
		s.Pods[i].Node, s.Pods[i].Created = s.nodeOf(s.Pods[i].Addresses[0]), s.now.Add(-time.Hour)
	}
	s.records[0].Time = s.now.Add(-time.Hour)
	if notes := s.suggest(t, Target{Namespace: "shop"}).Notes; len(notes) != 1 || !strings.HasSuffix(notes[0], "unrecorded open connections: shop/web") {
		t.Errorf("got notes %q, want a warning about shop/web only", notes)
	}
}

func TestSingleConnectionIsAllowedWhileItIsOpen(t *testing.T) {
	for open, wantLeft := range map[bool]int{false: 1, true: 0} {
		s := newScenario(t, "shop Deployment/web 1 app=web\nshop StatefulSet/db 1 app=db\nshop/web > shop/db:5432 1\n")
		s.records[0].FinalStats, s.records[0].Open = nil, open
		if left := s.suggest(t, Target{Namespace: "shop"}).Omissions; len(left) != wantLeft {
			t.Errorf("open %t: got %v left out, want %d connections", open, left, wantLeft)
		}
	}
}

// TestSingleJobOrDNSConnectionIsAllowed checks that Job and DNS connections are allowed even if recorded only once. It
// also checks that rules use a node's primary IP instead of its WireGuard mesh IP.
func TestSingleJobOrDNSConnectionIsAllowed(t *testing.T) {
	s := newScenario(t, webAndDBSpec+corednsSpec+`
		shop Job/migrate 1 topology.kubernetes.io/zone=a
		shop Deployment/idle 1 app=idle
		shop/migrate > shop/db:5432 1
		shop/web > kube-system/coredns:53/UDP 1
		node-2 > shop/web:80 40`)
	for i := range s.records {
		if r := &s.records[i]; r.Source.Address == s.Nodes[1].Addresses[0] {
			r.Source.Address = s.Nodes[1].MeshIPs[0]
		}
	}
	r := s.suggest(t, Target{Namespace: "shop"})
	for _, want := range []string{
		"pods {batch.kubernetes.io/job-name=migrate} here", "pods {k8s-app=kube-dns}", "or 192.168.0.2/32",
		"no traffic was recorded for shop/idle",
	} {
		if !strings.Contains(r.fullText(), want) {
			t.Errorf("lacks %q", want)
		}
	}
	if t.Failed() || len(r.Omissions) > 0 {
		t.Errorf("%s", r.fullText())
	}
	// Three workloads need the same port. A fourth workload in the namespace does not, so the rule must list the three
	// separately instead of selecting the whole namespace.
	s = newScenario(t, webAndDBSpec+"shop Job/a 1 app=a\nshop Job/b 1 app=b\nshop/a > shop/db:5432 9\nshop/b > shop/db:5432 9\nshop Pod/c 1 app=c")
	if r := s.suggest(t, Target{Namespace: "shop"}); !strings.Contains(r.fullText(), "pods {app=a} here or pods {app=b} here or pods {app=web} here") {
		t.Error(r.fullText())
	}
}

func TestUnknownTargetAndMissingRuleAreErrors(t *testing.T) {
	s := newScenario(t, webAndDBSpec)
	for target, want := range map[Target]string{
		{"shop", "wep"}: "shop/wep: there is no such workload; shop has web, db", {"den", ""}: "den: the namespace has no current or recorded pods",
	} {
		if _, err := Suggest(Request{Cluster: s.Cluster, Records: s.records, Targets: []Target{target}}); err == nil || err.Error() != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
	// Check must fail if the rule that allows a recorded connection is removed.
	r := s.suggest(t, Target{Namespace: "shop"})
	broken := slices.Clone(r.plainPolicies())
	broken[0].Ingress = &policy.Rules{}
	if err := r.Check(broken); err == nil || !strings.Contains(err.Error(), "no policies were found that allow shop/web → shop/db 5432/TCP") {
		t.Errorf("Check without the needed rule: got %v, want an error that names the connection", err)
	}
}
