package cli

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/history"
)

const dnsRule = "{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{port: 53, protocol: UDP}]}"

func domainSpec(name string) string {
	return "{podSelector: {}, policyTypes: [Egress], egress: [" + dnsRule + ", {to: [{podSelector: {matchLabels: {kith.network/domain: " + name + "}}}]}]}"
}

func TestDryRunAcceptsRuleForAnAlias(t *testing.T) {
	h := shopHistory()
	h.Entries = h.Entries[2:3]
	h.Entries[0].Peer.Name, h.Entries[0].Peer.Aliases = "pay.shop.svc.cluster.local", []string{"pay.example.com"}
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", domainSpec("pay.example.com"))+user, exitReady, "!Rules that no")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", domainSpec("example.com"))+user, exitDifferent)
}

func TestDryRunIsUnsureOfLossOfDNSWithoutRecordedQuery(t *testing.T) {
	h := shopHistory()
	h.Entries = h.Entries[2:3]
	withoutDNS := writeShopPolicies(t, "", strings.Replace(domainSpec("pay.example.com"), dnsRule+", ", "", 1))
	checkOutput(t, "policy dry-run -f "+withoutDNS+" --kubeconfig "+startTenantCluster(t, &h), exitUsage, "Effect unknown:\n  shop/web → DNS 53/UDP")
}

func TestOpenConnectionNeedsAnIPRuleOnlyWithoutAName(t *testing.T) {
	h := shopHistory()
	named, unnamed := h.Entries[2], h.Entries[3]
	named.LongLived, unnamed.LongLived = true, true
	byName := writeShopPolicies(t, "", domainSpec("pay.example.com"))
	h.Entries = []history.Entry{named}
	checkOutput(t, "policy dry-run -f "+byName+" --kubeconfig "+startTenantCluster(t, &h), exitReady)

	h.Entries = []history.Entry{named, unnamed}
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "policy dry-run -f "+byName+user, exitUsage, "203.0.113.7 443/TCP: repeatedly, long-lived")
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady, "203.0.113.7/32", "kith.network/domain: pay.example.com")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady)
}

func TestIPsBesideADomainAreNotWidened(t *testing.T) {
	h := shopHistory()
	unnamed := h.Entries[3]
	h.Entries = h.Entries[2:3]
	for _, ip := range []string{"203.0.113.10", "203.0.113.90", "203.0.113.200"} {
		unnamed.Peer.Name, unnamed.PeerCIDRs = ip, kithtest.Prefixes(ip+"/32")
		h.Entries = append(h.Entries, unnamed)
	}
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, &h), exitReady, "203.0.113.90/32", "!/24")
	unnamed.Peer.Name, unnamed.PeerCIDRs = history.Wildcard, kithtest.Prefixes("198.51.0.0/16")
	h.Entries = append(h.Entries, unnamed)
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, &h), exitDifferent, "Undecided: shop/web connected to many IPs in 198.51.0.0/16", "!cidr: 198.51")
}

func TestDenialByAnotherNamespaceIsShownButDoesNotHideLaterUse(t *testing.T) {
	h := shopHistory()
	denial := h.Entries[0]
	denial.Verdict, denial.DeniedByPeer, denial.Answered, denial.LongLived = history.Denied, true, false, false
	h.Entries = []history.Entry{h.Entries[0], denial}
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "flows top -n shop"+user, exitReady, "data/StatefulSet/db:5432", "denied at ingress")
	checkOutput(t, "policy suggest shop"+user, exitReady, "port: 5432")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", defaultDenySpec)+user, exitDifferent, "shop/web → data/db 5432/TCP")
}
