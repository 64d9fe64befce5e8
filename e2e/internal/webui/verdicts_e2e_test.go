//go:build e2e

package webui

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// testReplicas denies one replica of a Deployment, and then deletes it.
func testReplicas(c *fixture.Cluster) {
	createNamespace(c, "replicas")
	client := startPod(c, "replicas", "client", 0)
	c.MustApply(fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: search, namespace: replicas}, spec: {replicas: 2, selector: {matchLabels: {app: search}},
  template: {metadata: {labels: {app: search}}, spec: {nodeName: %s, containers: [{name: pause, image: %q}]}}}}`, c.NodeName(1), artifacts.PauseImage))
	c.MustKubectl("-n", "replicas", "rollout", "status", "deployment/search", "--timeout=5m")
	names := strings.Fields(c.MustKubectl("-n", "replicas", "get", "pods", "-l", "app=search", "-o", "jsonpath={.items[*].metadata.name}"))
	closed, open := awaitPod(c, "replicas", names[0], c.NodeName(1)), awaitPod(c, "replicas", names[1], c.NodeName(1))
	b := openUI(c, "-n", "replicas")
	b.Eval(`document.querySelector("[data-item$='/search']").click()`)
	c.MustKubectl("-n", "replicas", "label", "pod", names[0], "closed=true")
	c.MustApply(denyAll("replicas", "matchLabels: {closed: 'true'}", "Ingress"))
	awaitPage(c, b, asideText+`.includes("replicas/deny")`)
	client.awaitVerdict(c, closed.ips[0], 80, false)
	b.PressKeys("2")
	b.Filter("deploy/search")
	awaitPage(c, b, deniedRows+`.length === 1`)
	for range 6 {
		client.dial(c, open.ips[0], 80)
		time.Sleep(2 * time.Second)
		b.Expect("the row after a connection to the other replica", deniedRows+`.map((row) => row.textContent.includes("`+names[0]+`")).join()`, "true")
	}
	c.MustKubectl("-n", "replicas", "delete", "pod", names[0])
	awaitPage(c, b, `document.querySelectorAll(".earlier tbody tr").length === 1 && ![...document.querySelectorAll("aside td")].some((e) => e.textContent.includes("`+names[0]+`"))`)
	b.CheckNoPageErrors()
}

// testFinishedJob applies the suggestion for a Job that both directions deny, and runs the Job again.
func testFinishedJob(c *fixture.Cluster) {
	createNamespace(c, "batch")
	db := startWebServer(c, "batch", "db", 1)
	c.MustApply(denyAll("batch", "", "Ingress, Egress"))
	run := func(result string) {
		c.MustApply(fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: backup, namespace: batch}, spec: {backoffLimit: 0, template: {metadata: {labels: {app: backup}},
  spec: {nodeName: %s, restartPolicy: Never, containers: [{name: c, image: %q, command: [sh, -c, "timeout 10 wget -qO- %s:8080/hostname"]}]}}}}`, c.NodeName(2), artifacts.BusyboxImage, db.ips[0]))
		c.MustKubectl("-n", "batch", "wait", "--for=condition="+result, "--timeout=3m", "job/backup")
	}
	run("Failed")
	b := openUI(c, "-n", "batch")
	b.PressKeys("2")
	awaitPage(c, b, deniedRows+`.length === 1`)
	explain := func() {
		b.Eval(deniedRows + `[0].querySelector("button").click()`)
		b.Await(`document.querySelector("aside :is(.verdict, .error)")`)
		fixture.CheckContains(c.T, b.Eval(asideText), "was denied at egress", "no rule of batch/deny allows it", "Suggested policies")
	}
	explain()
	c.MustKubectl("-n", "batch", "delete", "job", "backup", "--cascade=foreground")
	explain()
	c.MustApply(b.Eval(`document.querySelector(".copied pre").textContent`))
	run("Complete")
	b.CheckNoPageErrors()
}

// testTeamMember reads only the client's history, which lacks the server's allowed entry.
func testTeamMember(c *fixture.Cluster) {
	createNamespace(c, "team")
	createNamespace(c, "other")
	c.MustApply(denyAll("other", "", "Ingress"))
	client, server := startPod(c, "team", "client", 0), startWebServer(c, "other", "server", 1)
	c.MustKubectl("-n", "team", "create", "rolebinding", "member", "--clusterrole=view", "--serviceaccount=team:default")
	config, err := clientcmd.LoadFromFile(c.Kubeconfig())
	c.Must(err)
	config.AuthInfos[config.Contexts[config.CurrentContext].AuthInfo] = &clientcmdapi.AuthInfo{Token: strings.TrimSpace(c.MustKubectl("-n", "team", "create", "token", "default"))}
	c.CLI.Kubeconfig = filepath.Join(c.T.TempDir(), "kubeconfig")
	c.Must(clientcmd.WriteToFile(*config, c.CLI.Kubeconfig))
	client.awaitVerdict(c, server.ips[0], 8080, false)
	b := openUI(c, "-n", "team")
	awaitPage(c, b, `document.querySelector(".line.denied")`)
	c.MustKubectl("-n", "other", "delete", "networkpolicy", "deny")
	client.awaitVerdict(c, server.ips[0], 8080, true)
	awaitPage(c, b, `document.querySelector(".line.allowed[data-to$='/server']") && !document.querySelector(".line.denied")`)
	b.CheckNoPageErrors()
}
