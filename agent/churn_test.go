package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/enforce"
)

// TestCollectionsReturnToTheirSizeAfterChurn covers the path from the watches to the ruleset. The baseline is an agent
// that has seen some churn, because some collections keep their last value, or their unused slots.
func TestCollectionsReturnToTheirSizeAfterChurn(t *testing.T) {
	const few, many = 2, 6
	const boundedCache = "kube.selectorCache.byEncoding"     // is emptied when it reaches its limit
	for _, release := range []string{"v1.34.0", "v1.36.0"} { // before 1.35, the deletion of a policy is deferred
		baseline := sizesAfterChurn(t, release, few)
		for field, got := range sizesAfterChurn(t, release, many) {
			if got > baseline[field] && field != boundedCache {
				t.Errorf("%s: %s: got %d elements after %d rounds, want %d as after %d", release, field, got, many, baseline[field], few)
			}
		}
	}
}

func sizesAfterChurn(t *testing.T, release string, rounds int) (sizes map[string]int) {
	synctest.Test(t, func(t *testing.T) {
		c := startChurnCluster(t, release)
		for round := range rounds {
			c.runRound(10 + round)
		}
		time.Sleep(time.Hour + time.Minute) // the pod CIDR of a deleted Node stays blocked for an hour
		c.awaitIdleWatches()
		if got := c.api.takeRequests()[fullList]; got > 0 {
			t.Errorf("got %d full lists, want none, because a list can hide a leak", got)
		}
		sizes = collectionSizes(c.agent)
	})
	return sizes
}

// churnCluster runs the agent of node n1, without its mesh and kernel.
type churnCluster struct {
	*testing.T
	agent   *agent
	api     *modelAPIServer
	monitor *apiwatch.Monitor
	gate    cni.Gate
}

func startChurnCluster(t *testing.T, release string) *churnCluster {
	api := newPromptAPIServer(release)
	// A large cluster checks its watches rarely.
	monitor := &apiwatch.Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return 1000 }}
	a := newAgentWatching(monitor.WithContext(t.Context()), t, api, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"))
	c := &churnCluster{T: t, agent: a, api: api, monitor: monitor}
	c.write(watch.Added, churnObject{"namespaces", `{metadata: {name: permanent}}`})
	c.write(watch.Added, churnObject{"networkpolicies", `{metadata: {namespace: permanent, name: permanent},
		spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]}}`})
	pc := a.policy
	pc.cfg.StateDir, pc.cfg.Flows.History = t.TempDir(), false
	config := &rest.Config{Host: "http://model.invalid", Transport: c, QPS: -1}
	c.must(pc.prepareWatches(apiClients{
		typed: kubernetes.NewForConfigOrDie(config), metadata: metadata.NewForConfigOrDie(config), dynamic: dynamic.NewForConfigOrDie(config),
	}))
	sources := enforce.Sources{Policies: pc.policyWatch, ClusterPolicies: pc.clusterPolicyWatch, Namespaces: pc.identityWatch}
	pc.input = enforce.NewInput(pc.log, pc.enforcer, sources, func() int { return 2 })
	c.gate = enforce.NewGate(pc.input, silentAnnouncer{}, enforce.SourceFunc(pc.identityWatch.CatchUpPod))
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, run := range []task.Func{a.watchNodes, pc.input.Run, pc.identityWatch.Run, pc.policyWatch.Run, pc.clusterPolicyWatch.Run} {
		running.Go(func() {
			if err := run(monitor.WithContext(t.Context())); err != nil {
				t.Error(err)
			}
		})
	}
	time.Sleep(time.Second)
	c.must(pc.input.CompleteStartup(t.Context()))
	c.api.takeRequests()
	return c
}

// awaitIdleWatches returns at an instant at which no watch is being confirmed, because a confirmation holds a
// subscription for a few seconds. The confirmations of one watch start at random times, over four minutes apart.
func (c *churnCluster) awaitIdleWatches() {
	mayBeConfirming := func(s apiwatch.State) bool { return time.Since(s.Confirmed) > 4*time.Minute }
	for start := time.Now(); slices.ContainsFunc(c.monitor.States(), mayBeConfirming); time.Sleep(time.Second) {
		if time.Since(start) > time.Hour {
			c.Fatalf("got the watches %+v, want all confirmed", c.monitor.States())
		}
	}
	synctest.Wait()
}

// RoundTrip limits a list to the requested namespace, which modelAPIServer ignores.
func (c *churnCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := c.api.RoundTrip(r)
	if err != nil || !strings.Contains(r.URL.Path, "/namespaces/") {
		return response, err
	}
	var list unstructured.UnstructuredList
	if err := json.NewDecoder(response.Body).Decode(&list); err != nil {
		return nil, err
	}
	list.Items = slices.DeleteFunc(list.Items, func(o unstructured.Unstructured) bool {
		return !strings.Contains(r.URL.Path, "/namespaces/"+o.GetNamespace()+"/")
	})
	return jsonResponse(response.StatusCode, &list), nil
}

func (c *churnCluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

type churnObject struct{ resource, manifest string }

func (c *churnCluster) write(kind watch.EventType, o churnObject) {
	object := &unstructured.Unstructured{}
	c.must(yaml.Unmarshal([]byte(o.manifest), &object.Object))
	c.api.write(kind, o.resource, object)
}

// churnObjects returns objects whose names, labels, IPs and ports contain the number of a round, so that no round
// overwrites what another has left behind.
func churnObjects(round int, label string) []churnObject {
	all := []churnObject{
		{"namespaces", `{metadata: {name: team$N, labels: $LABELS}}`},
		{"networkpolicies", `{metadata: {namespace: team$N, name: allow$N}, spec: {podSelector: {matchLabels: $LABELS}, ingress: [
			{from: [{podSelector: {matchLabels: $LABELS}}, {ipBlock: {cidr: 198.51.$N.0/24}}], ports: [{port: 80$N}, {port: http$N}]}]}}`},
		{"networkpolicies", `{metadata: {namespace: permanent, name: invalid$N}, spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: x}}]}]}}`},
		{"clusternetworkpolicies", `{metadata: {name: admin$N}, spec: {tier: Admin, priority: $N, subject: {namespaces: {matchLabels: $LABELS}}, egress: [
			{action: Accept, to: [{domainNames: [host$N.example.com]}]},
			{action: Deny, to: [{namespaces: {matchLabels: $LABELS}}, {nodes: {matchLabels: {pool: pool$N}}}]}]}}`},
		{"pods", `{metadata: {namespace: team$N, name: server$N, labels: $LABELS}, status: {podIPs: [{ip: 10.244.1.$N}]},
			spec: {nodeName: n1, containers: [{name: main, ports: [{name: http$N, containerPort: 90$N}]}]}}`},
		{"pods", `{metadata: {namespace: team$N, name: client$N, labels: $LABELS}, spec: {nodeName: n$N}, status: {podIPs: [{ip: 10.244.$N.5}]}}`},
		{"pods", `{metadata: {namespace: permanent, name: job$N, labels: $LABELS}, spec: {nodeName: n$N}, status: {podIPs: [{ip: 10.244.$N.6}]}}`},
		{"pods", `{metadata: {namespace: permanent, name: forged$N}, spec: {nodeName: n$N}, status: {podIPs: [{ip: 203.0.113.$N}]}}`},
	}
	variables := strings.NewReplacer("$N", fmt.Sprint(round), "$LABELS", fmt.Sprintf("{key%d: %s}", round, label))
	for i := range all {
		all[i].manifest = variables.Replace(all[i].manifest)
	}
	return all
}

// runRound creates a node, a namespace, policies and pods, changes their labels and selectors, and deletes them.
func (c *churnCluster) runRound(round int) {
	ctx, cancel := context.WithTimeout(c.Context(), time.Minute)
	defer cancel()
	apply := func(kind watch.EventType, objects []churnObject) {
		for _, o := range objects {
			c.write(kind, o)
			time.Sleep(time.Second)
		}
		c.must(c.agent.policy.awaitApplied(ctx))
	}
	node := newAPINode(fmt.Sprint("n", round), int64(round), fmt.Sprint("192.0.2.", round), fmt.Sprintf("10.244.%d.0/24", round))
	c.api.writeNode(c.T, watch.Added, node)
	apply(watch.Added, churnObjects(round, "first"))
	server := serverAttachment(round)
	server.Pod.Namespace, server.Addresses = fmt.Sprint("team", round), []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, byte(round)})}
	c.must(c.gate.Prepare(ctx, server.Pod)(server))

	node.Labels = map[string]string{"pool": fmt.Sprint("pool", round)}
	c.api.writeNode(c.T, watch.Modified, node)
	objects := churnObjects(round, "second")
	apply(watch.Modified, objects)
	for _, format := range []string{"10.244.%d.5", "192.0.2.%d", "198.51.%d.0", "90%d"} {
		if got, want := c.agent.rulesetText(), fmt.Sprintf(format, round); !strings.Contains(got, want) {
			c.Fatalf("got the ruleset\n%s\nwant it to contain %s", got, want)
		}
	}

	c.must(c.gate.Close(ctx, server))
	if round%2 == 0 { // the watches may deliver deletions in any order
		slices.Reverse(objects)
	}
	apply(watch.Deleted, objects)
	c.api.writeNode(c.T, watch.Deleted, node)
}
