//go:build e2e

package multus

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// runtimeNode is the node on which the checks of this file act.
const runtimeNode = 1

const (
	kithConflist = "/etc/cni/net.d/05-kith.conflist"
	crio         = "/opt/cni/bin/crio"
)

func installCRIOCalls(c *fixture.Cluster) {
	fixture.RunCommand(c.T, "", nil, "go", "build", "-o", filepath.Join(c.NodeDir(c.NodeName(runtimeNode)), "cni-bin", "crio"), "./crio")
}

// editedConflist returns the node's copy of Kith's list after a change.
func editedConflist(c *fixture.Cluster, edit func(list map[string]any)) string {
	var list map[string]any
	c.Must(json.Unmarshal([]byte(c.RunOnNode(runtimeNode, "cat "+kithConflist)), &list))
	edit(list)
	data, err := json.Marshal(list)
	c.Must(err)
	return string(data)
}

// reportRuntime makes the Node name another runtime until the step ends. It stops the kubelet, which would correct it.
func reportRuntime(c *fixture.Cluster, runtime string) {
	node := c.NodeName(runtimeNode)
	c.Must(c.Signal(node, "kubelet", unix.SIGSTOP))
	c.T.Cleanup(func() { c.Must(c.Signal(node, "kubelet", unix.SIGCONT)) })
	c.MustKubectl("patch", "node", node, "--subresource=status", "-p", fmt.Sprintf(`{"status": {"nodeInfo": {"containerRuntimeVersion": %q}}}`, runtime))
}

func awaitNewestCNIVersion(c *fixture.Cluster, want string) {
	c.Await("the list offers up to CNI "+want, func() error {
		var list struct{ CNIVersions []string }
		c.Must(json.Unmarshal([]byte(c.RunOnNode(runtimeNode, "cat "+kithConflist)), &list))
		return fixture.Contains(fmt.Sprint(list.CNIVersions), want+"]")
	})
}

func podVeths(c *fixture.Cluster) string {
	return c.RunOnNode(runtimeNode, "ip -o link | grep -o 'kith-[0-9a-f]*' | sort")
}

// recordedAttachments returns the number of attachments that hold IPs in the node's IPAM journal.
func recordedAttachments(c *fixture.Cluster) int {
	journal := c.RunOnNode(runtimeNode, "cat /var/lib/kith/ipam/addresses")
	return strings.Count(journal, `"op":"put"`) - strings.Count(journal, `"op":"free"`)
}

// checkCRIORestart sends the GC of a starting CRI-O on a node whose default network is not Kith's.
func checkCRIORestart(c *fixture.Cluster) {
	c.MustApply(fixture.IdlePod("survivor", c.NodeName(runtimeNode)))
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/survivor")
	sandboxes := strings.Fields(c.RunOnNode(runtimeNode, "ls /var/lib/cni/results | grep '^kith-' | cut -d- -f2"))
	current := editedConflist(c, func(map[string]any) {})
	withGC := editedConflist(c, func(list map[string]any) { delete(list, "disableGC") })
	want := podVeths(c)
	for _, tt := range []struct{ name, list, cache string }{
		{"pods behind Multus", current, "/run/crio-test"},
		{"pods behind Multus, with a list that lacks disableGC", withGC, "/run/crio-test"},
		{"pods that started before Multus", current, "/var/lib/cni"},
	} {
		c.RunOnNode(runtimeNode, fmt.Sprintf(`mkdir -p /run/crio-test/results; cd /run/crio-test
echo '{"cniVersion": "1.0.0", "name": "multus", "plugins": [{"type": "loopback"}]}' >00-multus.conflist
echo '%s' >05-kith.conflist
%s . %s restart %s`, tt.list, crio, tt.cache, strings.Join(sandboxes, " ")))
		if got := podVeths(c); got != want {
			c.T.Fatalf("%s: got the veths %q, want %q", tt.name, got, want)
		}
	}
	c.AwaitKith("status", 0)
}

func checkRuntimeChange(c *fixture.Cluster) {
	awaitNewestCNIVersion(c, "1.1.0")
	want := podVeths(c)
	c.Step("containerd 1.7", func(c *fixture.Cluster) {
		reportRuntime(c, "containerd://1.7.27")
		awaitNewestCNIVersion(c, "1.0.0")
	})
	awaitNewestCNIVersion(c, "1.1.0")
	if got := podVeths(c); got != want {
		c.T.Errorf("got the veths %q, want %q", got, want)
	}
}

func checkReservedHostPort(c *fixture.Cluster) {
	node := c.NodeName(runtimeNode)
	reportRuntime(c, "cri-o://1.30.0")
	awaitNewestCNIVersion(c, "1.0.0")
	run := func(name string, hostPort int) error {
		c.MustApply(fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: default}, spec: {nodeName: %s, containers: [{
  name: pause, image: %q, ports: [{containerPort: 80, hostPort: %d, protocol: UDP}]}]}}`, name, node, artifacts.PauseImage, hostPort))
		defer c.MustKubectl("delete", "pod", name, "--force")
		uid := c.MustKubectl("get", "pod", name, "-o", "jsonpath={.metadata.uid}")
		// The shell's network namespace is the sandbox. The exit keeps the shell from replacing itself with nsenter.
		_, err := c.ExecOutput(node, "unshare", "--net", "sh", "-c", fmt.Sprintf(
			"nsenter --net=/proc/1/ns/net %s /etc/cni/net.d /run/crio-test run %s %s /proc/$$/ns/net; exit $?", crio, name, uid))
		return err
	}
	if err := run("free-port", 5000); err != nil {
		c.T.Errorf("a free hostPort: %v", err)
	}
	fixture.CheckContains(c.T, fmt.Sprint(run("reserved-port", 51820)), "hostPort 51820/UDP is used by Kith")
}

// checkMissingChainedPlugin lets the real runtime discard sandboxes without a DEL for Kith. The agent must free their
// IPs although it gets no GC.
func checkMissingChainedPlugin(c *fixture.Cluster) {
	node, before := c.NodeName(runtimeNode), recordedAttachments(c)
	write := func(list string) {
		c.RunOnNode(runtimeNode, fmt.Sprintf("echo '%s' >%s.new; mv %[2]s.new %[2]s", list, kithConflist))
	}
	intact := editedConflist(c, func(map[string]any) {})
	write(editedConflist(c, func(list map[string]any) {
		list["plugins"] = append(list["plugins"].([]any), map[string]any{"type": "missing"})
	}))
	c.MustApply(fixture.IdlePod("retried", node) + fixture.IdlePod("deleted", node))
	for _, pod := range []string{"retried", "deleted"} {
		c.Await("three attempts to start the pod "+pod, func() error {
			events := c.MustKubectl("get", "events", "--field-selector=reason=FailedCreatePodSandBox,involvedObject.name="+pod)
			if attempts := strings.Count(events, `failed to find plugin "missing"`); attempts < 3 {
				return fmt.Errorf("got %d attempts:\n%s", attempts, events)
			}
			return nil
		})
	}
	if got := recordedAttachments(c) - before; got > 2 {
		c.T.Errorf("two failing pods hold %d attachments, want at most one each", got)
	}
	c.MustKubectl("delete", "pod", "deleted")
	write(intact)
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/retried")

	want := podVeths(c)
	c.Must(c.Kill(node, "kith-agent"))
	c.Await("the restarted agent releases the last attempt of the deleted pod", func() error {
		if got := recordedAttachments(c) - before; got != 1 {
			return fmt.Errorf("got %d new attachments, want 1", got)
		}
		return nil
	})
	if got := podVeths(c); got != want {
		c.T.Errorf("got the veths %q, want %q", got, want)
	}
	c.AwaitKith("status", 0)
}
