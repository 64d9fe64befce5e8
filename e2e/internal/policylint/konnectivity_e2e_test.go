//go:build e2e

package policylint

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// konnectivityAgent has the name and the label of k0s's agents. It takes a node, hostNetwork, and the server's IP and port.
const konnectivityAgent = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: kube-system, name: konnectivity-agent}
spec:
  selector: {matchLabels: {k8s-app: konnectivity-agent}}
  template:
    metadata: {labels: {k8s-app: konnectivity-agent}}
    spec:
      nodeSelector: {kubernetes.io/hostname: %s}
      hostNetwork: %t
      containers:
      - name: agent
        image: "` + artifacts.KonnectivityAgentImage + `"
        args: [--ca-cert=/var/run/secrets/kubernetes.io/serviceaccount/ca.crt, --proxy-server-host=%s, --proxy-server-port=%d]
`

const convertedCRD = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.test}
spec:
  group: example.test
  scope: Cluster
  names: {kind: Thing, plural: things}
  conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: shop, name: api, port: 80}}}}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
  - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}
`

// The exit codes of kith why.
const (
	getsThrough = 0
	isBlocked   = 1
	isUnknown   = 2
)

// webhookCase is an ingress rule of the webhook's pod.
type webhookCase struct {
	name, rule string
	why        int    // the real call works only with getsThrough
	lint       string // a part of lint's output, or "" if lint must not mention the webhook
}

// TestWhyAndLintAgreeWithWebhookCallsThroughKonnectivity uses Konnectivity's real server and agent. The agent and the
// webhook are on different nodes, because no policy denies traffic from a pod's own node.
func TestWhyAndLintAgreeWithWebhookCallsThroughKonnectivity(t *testing.T) {
	server, agentImage, err := fixture.NewBuilder(t).Konnectivity(t.Context())
	fixture.Must(t, err)
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "konn", Nodes: 3, KonnectivityServer: server})
	c.Must(c.LoadImageArchive(t.Context(), agentImage))
	c.Must(c.InstallKith(t.Context()))
	c.MustKubectl("create", "namespace", "shop")
	c.MustApply(apiService + fmt.Sprintf(workload, "shop", "api", c.NodeName(2)) + "---" + webhook)

	const (
		fromAPIServer = "{from: [{podSelector: {matchLabels: {kith.network/peer: api-server}}}]}"
		fromAgents    = "{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: konnectivity-agent}}}]}"
		listed        = "through kube-system/konnectivity-agent: ValidatingWebhookConfiguration api"
	)
	run := func(name string, hostNetwork bool, cases ...webhookCase) {
		c.Step(name, func(c *fixture.Cluster) {
			c.MustApply(fmt.Sprintf(konnectivityAgent, c.NodeName(1), hostNetwork, c.Members[0].Addresses[0], cluster.KonnectivityPort))
			for _, w := range cases {
				c.Step(w.name, w.confirm)
			}
			c.KubectlWithTimeout("-n", "kube-system", "delete", "daemonset/konnectivity-agent", "--cascade=foreground")
		})
	}
	run("controller is a worker", false,
		webhookCase{"no rule", "", isBlocked, "WebhookDenied"},
		webhookCase{"rule for the API server", fromAPIServer, isUnknown, listed},
		webhookCase{"rule for the agents", fromAgents, getsThrough, ""})

	c.Step("conversion webhook", func(c *fixture.Cluster) {
		createForTest(c, convertedCRD+apiIngress(fromAPIServer))
		c.MustApply(fmt.Sprintf(konnectivityAgent, "none", false, c.Members[0].Addresses[0], cluster.KonnectivityPort))
		c.MustKith("policy lint", fixture.AnyExitCode, "konnectivity-agent: CustomResourceDefinition things.example.test")
	})

	// By default, a controller of k0s is no Node. A running kubelet does not register again.
	c.MustKubectl("delete", "node", c.NodeName(0))
	run("separate controller", false,
		webhookCase{"no rule", "", isBlocked, "WebhookDenied"},
		webhookCase{"rule for the API server", fromAPIServer, isBlocked, listed},
		webhookCase{"rule for the agents", fromAgents, getsThrough, ""})
	run("agents in the host network", true,
		webhookCase{"rule for the API server", fromAPIServer, isBlocked, listed},
		webhookCase{"rule for the agents", fromAgents, isBlocked, listed},
		webhookCase{"rule for everyone", "{ports: [{port: 8080}]}", getsThrough, ""})
}

func (w webhookCase) confirm(c *fixture.Cluster) {
	call := callWebhook()
	call.awaitSuccess(c)      // so only the policy can cause a denial
	if w.why == getsThrough { // so the call cannot succeed only because the node lacks the policy
		createForTest(c, networkPolicy("deny", "podSelector: {}"))
		call.awaitDenial(c)
	}
	createForTest(c, apiIngress(w.rule))
	c.T.Log(c.AwaitKith("why api-server shop/svc/api:80", w.why, "kube-system/konnectivity-agent-", "shop/api"))
	if w.why == getsThrough {
		call.awaitSuccess(c)
	} else {
		call.awaitDenial(c)
	}
	out := c.MustKith("policy lint", fixture.AnyExitCode, w.lint)
	if w.lint == "" && strings.Contains(out, "Webhook") {
		c.T.Errorf("got %swant no mention of the webhook", out)
	}
}
