package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func jsonLines(records ...flow.Record) (text string) {
	for _, r := range records {
		line, _ := json.Marshal(r)
		text += string(line) + "\n"
	}
	return text
}

// reviewAccess answers SubjectAccessReviews. grants has entries such as "create pods" or "*", by NAMESPACE:ACCOUNT.
func reviewAccess(grants map[string][]string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var review authorizationv1.SubjectAccessReview
		body, _ := io.ReadAll(r.Body)
		if _, _, err := scheme.Codecs.UniversalDeserializer().Decode(body, nil, &review); err != nil || grants == nil {
			http.Error(w, "not allowed", http.StatusForbidden)
			return
		}
		granted, asked := grants[strings.TrimPrefix(review.Spec.User, "system:serviceaccount:")], review.Spec.ResourceAttributes
		review.Status.Allowed = asked.Namespace == "" && (slices.Contains(granted, "*") || slices.Contains(granted, asked.Verb+" "+asked.Resource))
		review.APIVersion, review.Kind = "authorization.k8s.io/v1", "SubjectAccessReview"
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(review)
	}
}

// clusterArguments returns the arguments for a cluster with the pods and records of c, and the given policies. Each
// pod has a ServiceAccount of its own name.
func (c suggestCase) clusterArguments(t *testing.T, policies string, review http.HandlerFunc) string {
	t.Helper()
	const group, version = "policy.networking.k8s.io", "v1alpha2"
	text := nodeManifests(2) + policies
	for _, line := range c.pods {
		if namespace, name, _ := strings.Cut(strings.Fields(line)[0], "/"); !strings.HasPrefix(line, "+") {
			text += strings.Replace(c.podManifests([]string{line}), "spec: {", "spec: {serviceAccountName: "+name+", ", 1)
			if object := "---\n{apiVersion: v1, kind: Namespace, metadata: {name: " + namespace + "}}\n"; !strings.Contains(text, object) {
				text += object
			}
		}
	}
	responses := map[string]any{
		"/apis/" + group:                                     json.RawMessage(`{"kind": "APIGroup", "apiVersion": "v1", "versions": [{"groupVersion": "` + group + "/" + version + `", "version": "` + version + `"}]}`),
		"/apis/" + group + "/" + version:                     json.RawMessage(`{"kind": "APIResourceList", "apiVersion": "v1", "resources": [{"name": "clusternetworkpolicies"}]}`),
		"/apis/authorization.k8s.io/v1/subjectaccessreviews": review,
	}
	for kind, path := range map[string]string{
		"Node": "/api/v1/nodes", "Namespace": "/api/v1/namespaces", "Pod": "/api/v1/pods", "NetworkPolicy": "/apis/networking.k8s.io/v1/networkpolicies",
		"ClusterNetworkPolicy": "/apis/" + group + "/" + version + "/clusternetworkpolicies",
	} {
		items := []any{}
		for document := range strings.SplitSeq(text, "---\n") {
			var object map[string]any
			if err := yaml.Unmarshal([]byte(document), &object); err != nil {
				t.Fatal(err)
			} else if object["kind"] == kind {
				items = append(items, object)
			}
		}
		responses[path] = map[string]any{"apiVersion": "v1", "kind": kind + "List", "items": items}
	}
	var records []flow.Record
	for _, text := range c.recorded {
		records = append(records, c.record(text))
	}
	return " --kubeconfig " + fakeAPIServer(t, http.StatusNotFound, responses) + " --flows " + lintFile(t, "flows.json", jsonLines(records...))
}

// checkConnections evaluates connections as in suggestCase.connections.
func (c suggestCase) checkConnections(t *testing.T, objects string, connections ...string) {
	t.Helper()
	model := readObjects(t, nodeManifests(2)+c.podManifests(c.pods)+objects)
	for _, text := range connections {
		ends, wantDenied := strings.CutPrefix(text, "!")
		r := c.record(ends)
		f := policy.Flow{Source: r.Source.Address, Destination: r.Destination.Address, Protocol: identity.TCP, Port: r.Destination.Port}
		if v := policy.Decide(model, f); v.Allowed == wantDenied {
			t.Errorf("%s: got allowed %t\n%s", text, v.Allowed, objects)
		}
	}
}

func TestOperatorsAreAdmittedByTheirPermissions(t *testing.T) {
	c := suggestCase{recorded: []string{"shop/web>shop/db:5432", "ops/pods>shop/db:8000 once"}, pods: withShop(
		"ops/pods app=pods", "ops/sets app=sets", "ops/jobs app=jobs", "ops/dashboard app=dashboard", "ops/late app=late", "ops/bare ",
		"ops/prometheus app=prometheus", "team/prometheus app=prometheus", "edge/traefik app=traefik", "+later/a app=a", "+den/pods app=pods")}
	grants := map[string][]string{
		"ops:pods": {"create pods"}, "ops:sets": {"create statefulsets"}, "ops:jobs": {"create jobs"}, "ops:dashboard": {"*"}, "ops:bare": {"create pods"},
		"ops:prometheus": {"list services"}, "edge:traefik": {"list services"},
	}
	first := "---\n" + checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, "", reviewAccess(grants)), exitReady, "policy.networking.k8s.io/v1alpha2",
		"may create pods there: ops/pods, ops/sets", "may do everything are not admitted as operators; add a rule for any that calls pods: ops/dashboard", "calls pods: ops/bare")
	for _, server := range []string{"shop/new", "later/a"} {
		for _, client := range []string{"ops/pods", "ops/sets", "!ops/jobs", "!ops/dashboard", "!ops/late", "!den/pods", "!team/prometheus"} {
			c.checkConnections(t, first, client+">"+server+":8000")
		}
	}
	c.checkConnections(t, first, "ops/prometheus>later/a:9090", "edge/traefik>later/a:80", "!edge/traefik>shop/db:80")
	checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, first, reviewAccess(grants)), exitReady, "No new policies are needed")

	// A team's policy for all of its pods must not keep a later operator out.
	grants["ops:late"] = []string{"create pods"}
	first += lintPolicy("monitoring", "podSelector: {}, ingress: [{from: [{namespaceSelector: {}}], ports: [{port: 9090}]}]")
	second := "---\n" + checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, first, reviewAccess(grants)), exitReady, "cluster-clients-extra", "!app: sets")
	c.checkConnections(t, first+second, "ops/late>shop/db:8000", "ops/late>later/a:8000", "!ops/jobs>shop/db:8000")
}

func TestUnrestrictedAccountIsNotAdmittedByAnOperatorsLabels(t *testing.T) {
	c := suggestCase{recorded: []string{"shop/web>shop/db:5432"}, pods: withShop("ops/controller app=tool", "ops/dashboard app=tool", "+later/a app=a")}
	grants := map[string][]string{"ops:controller": {"create pods"}, "ops:dashboard": {"*"}}
	policies := checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, "", reviewAccess(grants)), exitReady, "calls pods: ops/controller")
	c.checkConnections(t, "---\n"+policies, "!ops/dashboard>later/a:80", "!ops/dashboard>shop/db:80")
}

func TestFloorWithUnknownOperatorsIsUndecided(t *testing.T) {
	c := suggestCase{pods: withShop(), recorded: []string{"shop/web>shop/db:5432"}}
	cluster := c.clusterArguments(t, "", reviewAccess(nil))
	checkOutput(t, "policy suggest "+stepOne+cluster, exitDifferent, "Undecided: operators get only their recorded connections")
	checkOutput(t, "policy suggest "+byNamespace+cluster, exitReady, "note: operators get only their recorded connections")
	failing := func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "broken", http.StatusInternalServerError) }
	checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, "", failing), exitUsage, "review the permissions of ServiceAccount", "!kind:")
}

func TestFloorKeepsToTheLimitOnPeers(t *testing.T) {
	c, grants := suggestCase{pods: withShop("+later/a app=a"), recorded: []string{"shop/web>shop/db:5432"}}, map[string][]string{}
	for i := range 30 {
		c.pods, grants[fmt.Sprint("ops:op", i)] = append(c.pods, fmt.Sprintf("ops/op%d app=op%[1]d", i)), []string{"create pods"}
	}
	policies := checkOutput(t, "policy suggest "+stepOne+c.clusterArguments(t, "", reviewAccess(grants)), exitReady)
	c.checkConnections(t, "---\n"+policies, "ops/op0>later/a:1", "ops/op9>later/a:1") // reading them validates the schema
}

func TestTeamThatMayNotReadTheFloorGetsAnUndecidedRepair(t *testing.T) {
	user := " --kubeconfig " + startTenantCluster(t, new(shopHistory()))
	checkOutput(t, "policy suggest shop --by namespace --denied"+user, exitDifferent, "name: namespace-ingress", "!namespace-egress", "ask an administrator")
}

func TestWorkloadWithAnOperatorsLabelsIsNamed(t *testing.T) {
	c := suggestCase{pods: withShop("ops/operator app=db", "ops/console app=db"), recorded: []string{"shop/web>shop/db:5432"}}
	cluster := c.clusterArguments(t, "", reviewAccess(map[string][]string{"ops:operator": {"create pods"}}))
	checkOutput(t, "policy suggest "+stepOne+cluster, exitReady, "admits all of Pod/console, Pod/operator")
}
