package cli

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"
	"time"
)

func statefulSetManifest(name, service, podLabels string) string {
	return lintObject("apps/v1", "StatefulSet", name, "spec: {replicas: 0, serviceName: "+service+", template: {metadata: {labels: {"+podLabels+"}}, "+
		"spec: {containers: [{name: c, ports: [{containerPort: 5432}, {containerPort: 53}], livenessProbe: {tcpSocket: {port: 8008}}}]}}}")
}

func TestPoliciesByWorkloadKeepMembersConnected(t *testing.T) {
	db := statefulSetManifest("db", "db", "app: db")
	members := []string{"shop/web app=web", "shop/db-0 app=db", "shop/db-1 app=db"}
	replication := []string{"shop/web>shop/db-0:5432", "shop/db-1>shop/db-0:5432"}
	replicationOnly := lintPolicy("old", "podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {}}], ports: [{port: 5432}]}]")
	for _, c := range []suggestCase{{
		name: "declared and probed ports", pods: members, recorded: replication, steps: []string{"shop"},
		objects:     db + lintObject("v1", "Service", "db", "spec: {selector: {app: db}, ports: [{port: 7000}]}"),
		output:      []string{"# members get each other's declared and probed ports", "Rules that go beyond the recording: 3"},
		connections: []string{"shop/db-0>shop/db-1:8008", "shop/db-0>shop/db-1:7000", "!shop/db-0>shop/db-1:22", "!shop/web>shop/db-0:8008", "!172.16.0.9>shop/db-0:53"},
	}, {
		name: "a second replica", pods: []string{"shop/web app=web", "shop/db-0 app=db", "+shop/db-1 app=db", "+den/thief app=thief"}, objects: db,
		recorded: replication[:1], steps: []string{"shop"}, connections: []string{"shop/db-1>shop/db-0:5432", "!den/thief>shop/db-0:53"},
	}, {
		name: "a port that a current policy denies", pods: members, objects: db + replicationOnly, recorded: replication, steps: []string{"shop --denied"},
		output: []string{"deny the members of shop/db each other's declared ports 53/TCP, 8008/TCP"}, connections: []string{"!shop/db-0>shop/db-1:8008"},
	}, {
		name: "the repair of an election", pods: members, objects: db + replicationOnly, recorded: []string{replication[1], "shop/db-0>shop/db-1:8008 denied"},
		steps: []string{"shop --denied"}, output: []string{"name: db\n"}, connections: []string{"shop/db-1>shop/db-0:8008", "shop/db-1>shop/db-0:53"},
	}, {
		name: "a standby without pods", pods: []string{"shop/web app=web", "shop/db-0 app=main,cluster=pg", "+shop/spare-0 app=spare,cluster=pg"},
		objects:  statefulSetManifest("db", "pg", "app: main, cluster: pg") + statefulSetManifest("spare", "pg", "app: spare, cluster: pg"),
		recorded: replication[:1], steps: []string{"shop"}, connections: []string{"shop/web>shop/spare-0:5432", "shop/spare-0>shop/db-0:8008", "!shop/web>shop/spare-0:22"},
	}, {
		name: "two installations with one serviceName", pods: []string{"shop/web app=web", "shop/a-0 app=db,release=a", "shop/b-0 app=db,release=b"},
		objects:  statefulSetManifest("a", "operated", "app: db, release: a") + statefulSetManifest("b", "operated", "app: db, release: b"),
		recorded: []string{"shop/web>shop/a-0:5432"}, steps: []string{"shop"}, output: []string{"!serviceName"}, connections: []string{"!shop/web>shop/b-0:5432"},
	}, {
		name: "a sibling with a stricter policy", pods: []string{"shop/web app=web", "shop/a-0 app=db,set=a", "shop/b-0 app=db,set=b"},
		objects: statefulSetManifest("a", "db", "app: db, set: a") + statefulSetManifest("b", "db", "app: db, set: b") +
			lintPolicy("b", "podSelector: {matchLabels: {set: b}}, policyTypes: [Ingress]"),
		recorded: []string{"shop/web>shop/a-0:5432"}, steps: []string{"shop"}, output: []string{"serviceName db are separate"}, connections: []string{"!shop/web>shop/b-0:5432"},
	}, {
		name: "siblings whose shared labels match another workload", pods: []string{"shop/exporter app=db,set=metrics,batch.kubernetes.io/job-name=export", "shop/a-0 app=db,set=a", "shop/b-0 app=db,set=b"},
		objects:  statefulSetManifest("a", "db", "app: db, set: a") + statefulSetManifest("b", "db", "app: db, set: b"),
		recorded: []string{"shop/exporter>203.0.113.7:443", "shop/b-0>shop/a-0:5432"}, steps: []string{"shop"},
		output: []string{"serviceName db are separate"}, connections: []string{"!shop/a-0>203.0.113.7:443"},
	}, {
		name: "a role that a stricter policy selects", pods: []string{"shop/web app=web", "shop/first app=db,role=master", "shop/second app=db,role=replica"},
		objects:  lintPolicy("master", "podSelector: {matchLabels: {role: master}}, policyTypes: [Ingress]"),
		recorded: []string{"shop/web>shop/second:5432"}, steps: []string{"shop"}, connections: []string{"!shop/web>shop/first:5432"},
	}, {
		name: "a label that the template lacks", pods: []string{"shop/store app=store", "shop/db-0 name=db,tier=active", "+shop/db-1 name=db"},
		objects: statefulSetManifest("db", "db", "name: db"), recorded: []string{"shop/db-0>shop/store:2379"},
		steps: []string{"shop"}, output: []string{"!active"}, connections: []string{"shop/db-1>shop/store:2379"},
	}, {
		name: "a role without a template", pods: []string{"shop/web app=web", "shop/first cluster=pg,role=primary", "+shop/second cluster=pg,role=replica"},
		recorded: []string{"shop/web>shop/first:5432"}, steps: []string{"shop"}, output: []string{"!primary", "# the pods of shop/first in any role"}, connections: []string{"shop/web>shop/second:5432"},
	}, {
		name: "a role of a Deployment without its template", recorded: []string{"shop/web>kv/b-7d-x:6379"}, steps: []string{"shop"},
		pods:        []string{"shop/web app=web", "kv/a-7d-x app=kv,role=master,pod-template-hash=7d", "kv/b-7d-x app=kv,role=replica,pod-template-hash=7d"},
		connections: []string{"!shop/web>kv/a-7d-x:6379"},
	}, {
		name: "a pod from an older template", pods: []string{"shop/web app=web,team=a", "shop/db-0 app=db,team=a"}, objects: statefulSetManifest("db", "db", "name: db, team: a"),
		recorded: replication[:1], steps: []string{"shop"}, connections: []string{"shop/web>shop/db-0:5432", "!shop/db-0>shop/web:5432"},
	}, {
		name: "a runtime label that another workload has too", pods: []string{"shop/dump app=main,tier=dump", "shop/db-0 app=main,name=db"},
		objects: statefulSetManifest("db", "db", "name: db"), recorded: []string{"shop/dump>203.0.113.7:443", "shop/dump>shop/db-0:5432"},
		steps: []string{"shop"}, connections: []string{"!shop/db-0>203.0.113.7:443"},
	}, {
		name: "a Service that selects a role", pods: []string{"shop/web app=web", "shop/db-0 app=db,role=master"}, steps: []string{"shop --denied"},
		objects: db + lintObject("v1", "Service", "db", "spec: {type: LoadBalancer, selector: {app: db, role: master}, ports: [{port: 5432}]}") +
			lintPolicy("office", "podSelector: {}, ingress: [{from: [{podSelector: {}}, {ipBlock: {cidr: 172.16.0.9/32}}]}]"),
		recorded: []string{replication[0], "172.16.0.10>shop/db-0:5432 denied"}, code: exitDifferent, connections: []string{"!203.0.113.7>shop/db-0:5432"},
	}, {
		name: "a repair beside a policy for a role", pods: []string{"shop/db-0 name=db,role=master", "+shop/db-1 name=db"}, steps: []string{"shop --egress --denied"},
		objects: statefulSetManifest("db", "db", "name: db") +
			lintPolicy("old", "podSelector: {matchLabels: {role: master}}, policyTypes: [Egress], egress: [{ports: [{port: 2379}]}]"),
		recorded: []string{"shop/db-0>172.16.0.9:2379", "shop/db-0>203.0.113.7:443 denied"}, connections: []string{"shop/db-0>203.0.113.7:443", "shop/db-1>172.16.0.9:2379"},
	}, {
		name: "a role in a template", pods: []string{"shop/web app=web", "shop/a-0 app=db,role=master", "shop/b-0 app=db,role=replica"},
		objects:  statefulSetManifest("a", "a", "app: db, role: master") + statefulSetManifest("b", "b", "app: db, role: replica"),
		recorded: []string{"shop/web>shop/b-0:5432"}, steps: []string{"shop"}, connections: []string{"!shop/web>shop/a-0:5432"},
	}, {
		name: "three peers with a common label", pods: []string{"shop/web app=web", "kv/a app=a,part=kv", "kv/b app=b,part=kv", "kv/c app=c,part=kv", "+kv/new app=new"},
		recorded: []string{"kv/a>shop/web:80", "kv/b>shop/web:80", "kv/c>shop/web:80"}, steps: []string{"shop"},
		output: []string{"part: kv"}, connections: []string{"kv/c>shop/web:80", "!kv/new>shop/web:80"},
	}} {
		t.Run(c.name, c.run)
	}
}

func TestSuggestNamesEachGuess(t *testing.T) {
	pods := []string{"shop/web app=web", "shop/db app=db", "edge/traefik app=traefik", "shop/cache app=cache"}
	public := lintObject("v1", "Service", "web", "spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}")
	kubeadm := func(subnet string) string {
		return lintObject("v1", "ConfigMap", "kube-system/kubeadm-config", "data: {ClusterConfiguration: 'networking: {podSubnet: \""+subnet+"\"}'}")
	}
	settings := lintObject("v1", "ConfigMap", "kith-system/kith", "data: {kith.yaml: 'podCIDRs: [10.240.0.0/12]'}")
	outside := []string{"172.16.0.9>shop/web:80"}
	deleted := []string{"10.244.7.9>shop/web:80", "10.244.7.10>shop/web:80", "10.244.7.200>shop/web:80"}
	for _, c := range []suggestCase{{
		name: "one connection of a proxy", objects: lintObject("v1", "Service", "db", "spec: {selector: {app: db}, ports: [{port: 5432}]}"),
		recorded: []string{"edge/traefik>shop/db:5432 once"},
		output:   []string{"note: edge/traefik → shop/db 5432/TCP was recorded only once", "# edge/traefik → shop/db 5432/TCP was recorded only once", "beyond the recording: 1"},
	}, {
		name: "one connection to the API server", recorded: []string{"shop/web>192.168.0.2:6443 once"},
		output: []string{"note: shop/web → API server 6443/TCP was recorded only once", "# shop/web → API server"},
	}, {
		name: "only what was recorded", recorded: []string{"shop/web>shop/db:5432"}, output: []string{"!beyond the recording"},
	}, {
		name: "an estimated pod range", objects: public, recorded: outside,
		output: []string{"note: the pod range is estimated as 10.244.0.0/16", "# The pod range 10.244.0.0/16 is an estimate."},
	}, {
		name: "kubeadm's pod range", objects: public + kubeadm("10.244.0.0/14,fd00:244::/48"), recorded: outside,
		output: []string{"- 10.244.0.0/14", "!estimate"}, connections: []string{"!10.246.0.9>shop/web:80"},
	}, {
		name: "Kith's pod range", objects: public + settings + kubeadm("10.244.0.0/14"), recorded: outside, output: []string{"- 10.240.0.0/12", "!estimate"},
	}, {
		name: "a pod range that contains a client", objects: public + kubeadm("10.0.0.0/8"), recorded: []string{"10.1.1.1>shop/web:80", outside[0]},
		code: exitDifferent, output: []string{"10.1.1.1, which is in the pod range"}, connections: []string{"!10.2.0.9>shop/web:80"},
	}, {
		name: "a given pod range without that client", objects: public + kubeadm("10.0.0.0/8"), recorded: []string{"10.1.1.1>shop/web:80"},
		steps: []string{"shop --pod-cidr 10.244.0.0/16"}, connections: []string{"10.1.1.1>shop/web:80"},
	}, {
		name: "pods of a deleted node", objects: public, recorded: slices.Concat(outside, deleted), code: exitDifferent,
		output: []string{"10.244.7.9, which is in the pod range"}, connections: []string{"172.16.0.9>shop/web:80", "!10.244.7.9>shop/web:80", "!10.244.9.9>shop/web:80"},
	}, {
		name: "pods of a deleted node in kubeadm's range", objects: public + kubeadm("10.244.0.0/14"), recorded: slices.Concat(outside, deleted), code: exitDifferent,
		connections: []string{"!10.246.0.9>shop/web:80"},
	}, {
		name: "pods of a deleted node in the given range", recorded: slices.Concat(outside, deleted), steps: []string{"shop --pod-cidr 10.244.0.0/16"},
		connections: []string{"172.16.0.9>shop/web:80", "!10.244.7.9>shop/web:80"},
	}, {
		name: "a repair behind a hostname keeps the source ranges", steps: []string{"shop --ingress --denied --node-cidr 192.168.0.0/24"},
		objects: lintObject("v1", "Service", "web", "spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}], loadBalancerSourceRanges: [172.16.0.0/24]}, "+
			"status: {loadBalancer: {ingress: [{hostname: lb.example.com}]}}") + lintPolicy("office", "podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 172.16.0.0/24}}]}]"),
		recorded: append(outside, "192.168.0.2>shop/web:80 denied"), connections: []string{"192.168.0.2>shop/web:80", "!203.0.113.7>shop/web:80"},
	}, {
		name: "private clients of a hostPort", recorded: outside, output: []string{"note: shop/web admits only the recorded private clients at 80/TCP"},
	}, {
		name: "a repair during an outage", recorded: []string{"shop/web>shop/db:5432 denied", "edge/traefik>203.0.113.7:443"}, steps: []string{"shop --denied"},
		objects: lintPolicy("db", "podSelector: {}, policyTypes: [Ingress, Egress]"),
		output:  []string{"note: current policies already isolate shop/db, shop/web:", "name: db-extra\n", "!db-2"},
	}} {
		if c.pods = pods; c.steps == nil {
			c.steps = []string{"shop"}
		}
		t.Run(c.name, c.run)
	}
}

func TestSuggestReadsTemplatesAndThePodRangeFromTheCluster(t *testing.T) {
	h := shopHistory()
	h.Entries[0].Peer.Labels["name"] = "db"
	responses := tenantResponses(t, &h, time.Now())
	responses["/apis/apps/v1/statefulsets"] = json.RawMessage(`{"kind": "StatefulSetList", "apiVersion": "apps/v1", "items": [{
		"metadata": {"namespace": "data", "name": "db"}, "spec": {"replicas": 1, "template": {"metadata": {"labels": {"name": "db"}}}}}]}`)
	responses["/api/v1/namespaces/shop/services"] = json.RawMessage(`{"kind": "ServiceList", "apiVersion": "v1", "items": [{
		"metadata": {"namespace": "shop", "name": "web"}, "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 8080}]}}]}`)
	responses["/api/v1/namespaces/kube-system/configmaps/kubeadm-config"] = json.RawMessage(`{"kind": "ConfigMap", "apiVersion": "v1",
		"data": {"ClusterConfiguration": "networking: {podSubnet: 10.40.0.0/14}"}}`)
	responses["/api/v1/nodes"] = json.RawMessage(`{"kind": "NodeList", "apiVersion": "v1", "items": [
		{"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.42.1.0/24"]}}, {"metadata": {"name": "n2"}, "spec": {"podCIDRs": ["10.42.2.0/24"]}}]}`)
	user := " --allow-gaps --kubeconfig " + fakeAPIServer(t, http.StatusForbidden, responses)
	checkOutput(t, "policy suggest shop/web --egress"+user, exitReady, "name: db\n", "!app: db")
	checkOutput(t, "policy suggest shop/web --ingress"+user, exitReady, "- 10.40.0.0/14", "!estimate")
}
