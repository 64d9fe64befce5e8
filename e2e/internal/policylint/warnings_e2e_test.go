//go:build e2e

package policylint

import (
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// exposureCase is a policy that allows an unwanted connection. Replacing wrongText with correctText corrects it.
type exposureCase struct {
	code, policy, wrongText, correctText string
	unwanted                             probe
}

func exposureCases() []exposureCase {
	webToAPI, edgeToAPI := dialFromPod("shop", "web", "api", "80"), dialFromPod("edge", "client", "api.shop", "80")
	const ports = "ports: [{port: 8080}]"
	return []exposureCase{
		{code: "UnprotectedWorkload", unwanted: edgeToAPI, wrongText: "backend", correctText: "api",
			policy: networkPolicy("api", "podSelector: {matchLabels: {app: backend}}, ingress: [{"+fromWeb+", "+ports+"}]")},
		{code: "VoidRule", unwanted: edgeToAPI, wrongText: "}, {ports", correctText: ", ports",
			policy: apiIngress("{" + fromWeb + "}, {" + ports + "}")},
		{code: "SplitPeer", unwanted: webToAPI, wrongText: "}, {podSelector", correctText: ", podSelector",
			policy: apiIngress("{from: [{namespaceSelector: {}}, {podSelector: {matchLabels: {app: client}}}]}")},
	}
}

// confirm checks that lint warns while the unwanted connection succeeds, and that following the advice ends both.
func (o exposureCase) confirm(c *fixture.Cluster) {
	createForTest(c, o.policy)
	c.MustKith("policy lint --strict", 1, "warning: "+o.code)
	c.MustKith("policy lint", 0)
	c.MustKith("status --wait --request-timeout=1m", 0)
	o.unwanted.awaitSuccess(c)

	c.MustKubectl("replace", "-f", fixture.WriteTempFile(c.T, strings.Replace(o.policy, o.wrongText, o.correctText, 1)))
	o.unwanted.awaitDenial(c)
	c.MustKith("policy lint --strict", 0)
}
