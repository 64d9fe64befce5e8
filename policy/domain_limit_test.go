package policy

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// policyWithDomains returns a NetworkPolicy with one rule for each count, which has that many names. created is in Unix
// seconds, or 0 for a policy that is not in a cluster.
func policyWithDomains(namespace, name string, created int64, counts ...int) Policy {
	p := Policy{Namespace: namespace, Name: name, Egress: &Rules{}}
	if created != 0 {
		p.Created = time.Unix(created, 0)
	}
	for _, n := range counts {
		*p.Egress = append(*p.Egress, Rule{Peers: []Peer{{Domains: slices.Repeat([]Domain{"a.example"}, n)}}, AllPorts: true})
	}
	return p
}

func rulesOverDomainLimit(all []Policy) (closed []string) {
	for _, p := range all {
		for i, r := range *p.Egress {
			if r.OverDomainLimit != nil && len(r.Peers) == 0 && !r.AllPeers {
				closed = append(closed, fmt.Sprintf("%s[%d]", p.Key(), i))
			}
		}
	}
	slices.Sort(closed)
	return closed
}

func TestLimitDomainsClosesExcessRulesInAnyOrder(t *testing.T) {
	const limit = MaxNamespaceDomains
	draft, admin := policyWithDomains("a", "draft", 1, limit), policyWithDomains("", "admin", 1, 2*limit)
	draft.Mode, admin.Tier = Audit, Admin
	for name, c := range map[string]struct {
		policies []Policy
		want     []string
	}{
		"at the limit":        {[]Policy{policyWithDomains("a", "p", 1, limit-1, 1)}, nil},
		"one rule":            {[]Policy{policyWithDomains("a", "p", 1, limit+1, 1)}, []string{"a/p[0]"}},
		"many rules":          {[]Policy{policyWithDomains("a", "p", 1, limit-1, 2, 1, 1, 0)}, []string{"a/p[1]", "a/p[3]"}},
		"older policy wins":   {[]Policy{policyWithDomains("a", "new", 2, 1), policyWithDomains("a", "old", 1, limit)}, []string{"a/new[0]"}},
		"same age":            {[]Policy{policyWithDomains("a", "p", 1, limit), policyWithDomains("a", "q", 1, 1)}, []string{"a/q[0]"}},
		"a manifest is newer": {[]Policy{policyWithDomains("a", "file", 0, 1), policyWithDomains("a", "live", 1, limit)}, []string{"a/file[0]"}},
		"audit mode is last":  {[]Policy{draft, policyWithDomains("a", "p", 2, 1)}, []string{"a/draft[0]"}},
		"separate shares":     {[]Policy{admin, policyWithDomains("a", "p", 2, limit), policyWithDomains("b", "p", 3, limit)}, nil},
	} {
		for range 2 {
			if d := cmp.Diff(c.want, rulesOverDomainLimit(LimitDomains(c.policies))); d != "" {
				t.Errorf("%s: closed rules (-want +got)\n%s", name, d)
			}
			if closed := rulesOverDomainLimit(c.policies); closed != nil {
				t.Errorf("%s: the input was modified: %v", name, closed)
			}
			slices.Reverse(c.policies)
		}
	}
}

func TestLimitDomainsReopensRuleThatFitsAgain(t *testing.T) {
	second := policyWithDomains("a", "second", 2, 1)
	limited := Cluster{Policies: []Policy{policyWithDomains("a", "first", 1, MaxNamespaceDomains), second}}.SeparateUnenforced(time.Time{}).Policies
	if got := rulesOverDomainLimit(LimitDomains(limited)); !slices.Equal(got, []string{"a/second[0]"}) {
		t.Fatalf("got closed rules %v, want that of the second policy", got)
	}
	if d := cmp.Diff([]Policy{second}, LimitDomains(limited[1:])); d != "" {
		t.Errorf("without the first policy (-want +got)\n%s", d)
	}
}
