package cli

import (
	"fmt"
	"strings"
	"testing"
)

// serviceLBLabels returns, as JSON, the labels of a ServiceLB pod for the Service api in a namespace.
func serviceLBLabels(namespace, uid string) string {
	return fmt.Sprintf(`{"app": "svclb-api-%s", "controller-revision-hash": "5d9f", "pod-template-generation": "1", `+
		`"svccontroller.k3s.cattle.io/svcname": "api", "svccontroller.k3s.cattle.io/svcnamespace": %q}`, uid, namespace)
}

func serviceLBPod(namespace, uid, ip string) string {
	return lintObject("v1", "Pod", "kube-system/svclb-api-"+uid+"-x7k2p, labels: "+serviceLBLabels(namespace, uid),
		"spec: {nodeName: n2, containers: [{name: c}]}, status: {podIPs: [{ip: "+ip+"}]}")
}

func TestServiceLBPodsAreAdmittedAfterTheServiceIsCreatedAgain(t *testing.T) {
	const oldUID, newUID, otherUID = "1a2b3c4d", "9f8e7d6c", "5e5e5e5e"
	recordedPod := `"address":"10.244.2.3","namespace":"kube-system","pod":"svclb-api-` + oldUID + `-x7k2p","labels":` + serviceLBLabels("shop", oldUID)
	for name, tt := range map[string]struct{ fields, client string }{
		"recorded pod":            {"", recordedPod},
		"recorded pod with Local": {"externalTrafficPolicy: Local", recordedPod},
		"all outside clients":     {"", `"address":"172.16.0.10"`},
		"source ranges":           {officeRanges, `"address":"198.51.100.7"`},
	} {
		t.Run(name, func(t *testing.T) {
			objects := balancedCluster(tt.fields, "{ip: 192.168.0.1}") + serviceLBPod("shop", oldUID, "10.244.2.3") + serviceLBPod("blog", otherUID, "10.244.2.4")
			suggested := checkOutput(t, suggestForBalancedCluster(t, objects, tt.client), exitReady, "!app: svclb")
			later := strings.ReplaceAll(objects, oldUID, newUID) + "---\n" + suggested
			checkOutput(t, checkBalancedClient(t, later, "kube-system/svclb-api-"+newUID+"-x7k2p"), exitReady, "allow: ")
			checkOutput(t, checkBalancedClient(t, later, "kube-system/svclb-api-"+otherUID+"-x7k2p"), exitReady, "deny: ")
			checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", later), exitReady)
		})
	}
}

func TestPodWithServiceLBsLabelsElsewhereIsNoOutsideClient(t *testing.T) {
	objects := balancedCluster("", statusVIP) + strings.Replace(serviceLBPod("shop", "1a2b3c4d", "10.244.2.3"), "kube-system", "blog", 1)
	checkOutput(t, suggestForBalancedCluster(t, objects, `"address":"172.16.0.10"`), exitReady, "!svccontroller")
}
