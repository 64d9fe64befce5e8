package deploytest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

const configurationIntro = `# Agent configuration

<!-- Generated from deploy/helm/kith/files/kith.yaml by "make generate". Do not edit. -->

Agents read ~kith.yaml~ from the ConfigMap ~kith~ at startup. To set these keys with ~kith install~, Helm or kubectl, see
[Change the configuration](../install/configure.md).

The file is one YAML document of at most 64 KiB, without anchors or aliases. A dot in the tables below stands for nesting.
An unknown key or invalid value stops the agent with an error that names the line:

~~~text
kith.yaml:12: gossip.port: "http" is not valid: use a port from 1 to 65535
~~~
`

const configurationProcedures = `
## Move the state directory

A node that starts with an empty ~stateDir~ would get keys that its peers reject, and would cut off its running pods. So ~kith install~,
~kith config set~ and ~helm upgrade~ refuse to change the key. With kubectl, kustomize or a rendered chart, the first updated agents refuse to
start, which stops the rollout. ~kubectl -n kith-system describe pod~ shows their error with both directories. Set the key back, or move the state:

1. Stop the agents. Running pods keep their connections and policies, but new pods cannot start. Nodes that use wireguard-go keep their
   tunnels only if the [standby process](../concepts/networking.md#kernel-wireguard-and-wireguard-go) is enabled, as it is by default.

   ~~~sh
   kubectl -n kith-system delete daemonset kith --cascade=foreground
   ~~~

2. On every node, copy the state. Give Kith a directory of its own, because the agent restricts it to root.

   ~~~sh
   mkdir -p /data/kith && cp -a /var/lib/kith/. /data/kith/
   ~~~

3. Start the agents with the new ~stateDir~, using the tool that you installed with. For ~kith install~, the file must have all your other keys too.

   ~~~sh
   kith install --skip-preflight --image IMAGE --config kith.yaml
   # or: helm upgrade kith deploy/helm/kith -n kith-system --reuse-values --set config.stateDir=/data/kith
   ~~~

4. Once ~kith status~ succeeds, delete the old directory on every node. It contains private keys.

An agent also refuses a copy that lacks the IP of a running pod. To start a node without its old state, delete ~/var/lib/kith-install/record~
on it, reboot it, and [accept its new key](../operations/key-rotation.md#accept-a-new-signing-key).

The other directories can change in a rollout. A new ~runDir~ interrupts the tunnels of wireguard-go on each node until both of its Kith pods
are replaced. Files in an earlier ~cni.binDir~ or ~cni.confDir~ stay, because the runtime may still read them.
[~kith uninstall --cleanup~](../install/uninstall.md) removes them.
`

const helmIntro = `# Helm values

<!-- Generated from deploy/helm/kith/values.yaml by "make generate". Do not edit. -->

The chart supports Helm 3 and Helm 4, installs into any namespace, and rejects unknown values.
[Agent configuration](configuration.md) lists the keys under ~config~.
`

// TestSourceOfReferencePagesIsTheChart checks that the generated reference pages are current, and that every key has a
// description.
func TestSourceOfReferencePagesIsTheChart(t *testing.T) {
	config := regexp.MustCompile(`(?m)^( *)#([a-zA-Z])`).ReplaceAllString(readFile(t, "../helm/kith/files/kith.yaml"), "$1$2")
	checkGeneratedFile(t, "../../docs/reference/configuration.md", referencePage(t, configurationIntro, config)+strings.ReplaceAll(configurationProcedures, "~", "`"))
	checkGeneratedFile(t, "../../docs/reference/helm.md", referencePage(t, helmIntro, readFile(t, "../helm/kith/values.yaml")))
}

// referencePage renders commented YAML as a Markdown page with one table per top-level section. Each ~ in intro becomes
// a backtick, which a Go raw string cannot contain.
func referencePage(t *testing.T, intro, source string) string {
	t.Helper()
	const table = "| Key | Default | Description |\n| --- | --- | --- |\n"
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(source), &document); err != nil {
		t.Fatal(err)
	}
	var general, sections strings.Builder
	for pairs := document.Content[0].Content; len(pairs) > 0; pairs = pairs[2:] {
		key, value := pairs[0], pairs[1]
		if value.Kind != yaml.MappingNode || len(value.Content) == 0 {
			general.WriteString(referenceRow(t, "", key, value))
			continue
		}
		fmt.Fprintf(&sections, "\n## %s\n\n%s", strings.TrimSpace(key.Value+"\n\n"+keyDescription(key)), table)
		for nested := value.Content; len(nested) > 0; nested = nested[2:] {
			sections.WriteString(referenceRow(t, key.Value+".", nested[0], nested[1]))
		}
	}
	return strings.ReplaceAll(intro, "~", "`") + "\n## Top-level keys\n\n" + table + general.String() + sections.String()
}

func referenceRow(t *testing.T, prefix string, key, value *yaml.Node) string {
	t.Helper()
	if keyDescription(key) == "" {
		t.Errorf("%s%s has no comment", prefix, key.Value)
	}
	value.Style |= yaml.FlowStyle
	text, err := yaml.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("| `%s%s` | `%s` | %s |\n", prefix, key.Value, strings.TrimSpace(string(text)), strings.ReplaceAll(keyDescription(key), "|", `\|`))
}

// keyDescription returns a key's YAML comment as one line of Markdown.
func keyDescription(key *yaml.Node) string {
	text := strings.ReplaceAll(strings.TrimPrefix(key.HeadComment, "# "), "\n# ", " ")
	return regexp.MustCompile(`docs/(\S+\.md)`).ReplaceAllString(text, "[$1](../$1)")
}
