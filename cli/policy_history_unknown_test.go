package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/history"
)

// historyOfWebClients returns a history whose only entry is a changed copy of that for web's external clients on 8080.
func historyOfWebClients(change func(*history.Entry)) *history.History {
	h := shopHistory()
	h.Entries = slices.DeleteFunc(h.Entries, func(e history.Entry) bool { return e.Port != 8080 })
	change(&h.Entries[0])
	return &h
}

func TestRuleForUnreadNodesDoesNotClaimAllOfThem(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) { e.ViaNode = kithtest.Addrs("192.0.2.11")[0] })
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, h), exitDifferent,
		"# only the recorded nodes", "denies all other nodes", "--node-cidr", "!known today")
}

func TestRuleForTheInternetIsUndecidedUnlessGapsAreAllowed(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) {
		e.PeerCIDRs = kithtest.Prefixes("192.0.2.77/32", "198.18.0.1/32", "198.51.100.1/32", "203.0.113.1/32")
	})
	command := "policy suggest shop --kubeconfig " + startTenantCluster(t, h)
	const undecided = "Undecided: shop/web has clients in several public networks at 8080/TCP"
	checkOutput(t, command, exitDifferent, undecided)
	checkOutput(t, command+" --allow-gaps", exitReady, undecided)
}

func TestRuleForClientsThatTheHistoryMergedIsDecided(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) { e.PeerCIDRs = kithtest.Prefixes("0.0.0.0/0") })
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, h), exitReady, "# the internet", "!Undecided")
}

func TestPrivateClientsOfAPublicPortGetARule(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) {
		e.PeerCIDRs = kithtest.Prefixes("192.168.7.7/32")
		for i := range 20 {
			e.PeerCIDRs = append(e.PeerCIDRs, kithtest.Prefixes(fmt.Sprintf("%d.0.2.7/32", 20+i), fmt.Sprintf("100.%d.0.1/32", 64+i))...)
		}
		*e = e.Merge(history.Entry{})
	})
	// The history would hold the same CIDRs for seven partners.
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, h), exitDifferent,
		"# the internet", "cidr: 192.168.7.7/32", "cidr: 100.64.0.0/10", "several public networks")
}

func TestAllowGapsAcceptsAnUndecidedRuleAndPrintsIt(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) { e.PeerCIDRs = kithtest.Prefixes("198.51.100.1/32") })
	checkOutput(t, "policy suggest shop --allow-gaps --kubeconfig "+startTenantCluster(t, h), exitReady, "Undecided: shop/web has few clients")
}

func TestWorkloadThatHasNotRunGetsANote(t *testing.T) {
	responses := tenantResponses(t, new(shopHistory()), time.Now())
	responses["/apis/batch/v1/namespaces/shop/cronjobs"] = json.RawMessage(`{"kind": "CronJobList", "apiVersion": "batch/v1", "items": [
		{"metadata": {"namespace": "shop", "name": "backup"}}, {"metadata": {"namespace": "shop", "name": "invoices"}}]}`)
	responses["/apis/apps/v1/namespaces/shop/deployments"] = json.RawMessage(`{"kind": "DeploymentList", "apiVersion": "apps/v1", "items": [
		{"metadata": {"namespace": "shop", "name": "worker"}, "spec": {"replicas": 0}}]}`)
	user := " --kubeconfig " + fakeAPIServer(t, http.StatusForbidden, responses)
	checkOutput(t, "policy suggest shop"+user, exitReady,
		"note: shop/CronJob/invoices has no pod", "note: shop/Deployment/worker has no pod", "!backup has no pod", "StatefulSets without pods")
	checkOutput(t, "policy suggest shop/web"+user, exitReady, "!invoices")
}

func TestPortFilterFindsAServicesPortInTheHistory(t *testing.T) {
	h := historyOfWebClients(func(e *history.Entry) { e.Services, e.PortNames = []string{"shop/api", "shop/web"}, []string{"http"} })
	responses := tenantResponses(t, h, time.Now())
	for name, ports := range map[string]string{
		"api": `{"port": 80, "targetPort": 8080, "nodePort": 30080}, {"port": 82, "targetPort": 9090}`,
		"web": `{"port": 81, "targetPort": "http"}, {"port": 82, "targetPort": 8080, "protocol": "UDP"}`,
	} {
		responses["/api/v1/namespaces/shop/services/"+name] = json.RawMessage(`{"kind": "Service", "apiVersion": "v1", "spec": {"ports": [` + ports + `]}}`)
	}
	const top, row = "flows top -n shop --verdict allowed --port ", "shop/Deployment/web:8080"
	user := " --kubeconfig " + fakeAPIServer(t, http.StatusForbidden, responses)
	for port, want := range map[string]string{"80": row, "81": row, "30080": row, "8080": row, "82": "!" + row, "80 --not": "!" + row} {
		checkOutput(t, top+port+user, exitReady, want)
	}
	withoutServices := " --kubeconfig " + startTenantCluster(t, h)
	checkOutput(t, top+"80"+withoutServices, exitNotReady, "could not be read: shop/api, shop/web")
	checkOutput(t, top+"8080"+withoutServices, exitReady, row, "!could not be read")
}

func TestPortFilterKnowsTheStandardServicesWithoutReadingThem(t *testing.T) {
	for _, tt := range []struct {
		service, port string
		targetPort    uint16
	}{
		{"kube-system/kube-dns", "53", 53},
		{"kube-system/kube-dns", "53", 1053},
		{"kube-system/kube-dns", "9153", 9153},
		{"kube-system/coredns", "53", 53},
		{"default/kubernetes", "443", 6443},
	} {
		h := shopHistory()
		h.Entries = h.Entries[:1]
		h.Entries[0].Services, h.Entries[0].Port = []string{tt.service}, tt.targetPort
		top := "flows top -n shop --verdict allowed --kubeconfig " + startTenantCluster(t, &h) + " --port "
		checkOutput(t, top+"9999", exitReady, "!shop/Deployment/web", "!could not be read")
		checkOutput(t, top+tt.port, exitReady, "shop/Deployment/web", "!could not be read")
	}
}
