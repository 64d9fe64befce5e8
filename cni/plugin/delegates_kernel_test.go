//go:build kernel

package plugin

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/cni"
)

// podWithHostPort returns the runtime configuration of a pod that maps host port 8080 to its port 80.
func podWithHostPort(id, netns string) *libcni.RuntimeConf {
	conf := newRuntimeConf(id, netns)
	conf.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}}}
	return conf
}

// dumpFirewallRules returns the nftables ruleset and, if iptables-save is installed, the iptables NAT rules.
func dumpFirewallRules(t *testing.T) string {
	t.Helper()
	all := runCommand(t, "nft", "list", "ruleset")
	if _, err := exec.LookPath("iptables-save"); err == nil {
		all += runCommand(t, "iptables-save", "-t", "nat")
	}
	return all
}

// TestOnlyHostPortsNeedNftOrIptables checks a node on which the runtime finds neither nft nor iptables. Pods without
// host ports can be added and deleted. ADD of a pod with a host port fails, names the missing tools and leaks nothing.
// DEL of an existing pod with a host port still releases its IP, and removes its NAT rules once the tools are back.
func TestOnlyHostPortsNeedNftOrIptables(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	tools, none := os.Getenv("PATH"), t.TempDir()
	plain, ports, existing := newRuntimeConf("plain", kithtest.Sandbox(t)), podWithHostPort("ports", kithtest.Sandbox(t)), podWithHostPort("made", kithtest.Sandbox(t))
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, existing); err != nil {
		t.Fatal(err)
	}
	if rules := dumpFirewallRules(t); !strings.Contains(rules, "8080") {
		t.Fatalf("got no rule for the host port:\n%s", rules)
	}
	t.Setenv("PATH", none)
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, plain); err != nil {
		t.Errorf("ADD of a pod without host ports: %v", err)
	}
	_, err := n.runtime.AddNetworkList(t.Context(), n.confList, ports)
	if err == nil || !strings.Contains(err.Error(), "cannot set up the pod's host ports (kith-portmap)") ||
		!strings.Contains(err.Error(), "neither nft nor iptables is in the container runtime's PATH ("+none+"): install nftables or iptables") {
		t.Errorf("ADD of a pod with a host port: %v", err)
	}
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); err != nil {
		t.Errorf("STATUS: %v", err)
	}
	for _, conf := range []*libcni.RuntimeConf{plain, ports} {
		if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
			t.Errorf("DEL %s: %v", conf.ContainerID, err)
		}
	}
	if err := n.runtime.DelNetworkList(t.Context(), n.confList, existing); err == nil || !strings.Contains(err.Error(), "cannot remove the pod's host ports") {
		t.Errorf("DEL of a pod with a host port, without nft or iptables: got %v, want an error about host ports", err)
	}
	t.Setenv("PATH", tools)
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
	if err := n.runtime.DelNetworkList(t.Context(), n.confList, existing); err != nil {
		t.Errorf("DEL with tools again: %v", err)
	}
	if rules := dumpFirewallRules(t); strings.Contains(rules, "8080") {
		t.Errorf("the host port's rules remain after DEL:\n%s", rules)
	}
}

// TestPodsAddedByOldConflistCanBeDeleted checks that a pod added by the old conflist, which chained three plugins, can
// be checked and deleted both with the current conflist and with the old one, which a runtime may have cached.
func TestPodsAddedByOldConflistCanBeDeleted(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	currentList := n.confList
	oldList, err := libcni.NetworkConfFromBytes([]byte(`{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"name":"kith","plugins":[
		{"type":"kith-cni","socket":"` + filepath.Join(n.dir, "run", "agent.sock") + `"},
		{"type":"` + cni.Portmap + `","capabilities":{"portMappings":true},"snat":true},
		{"type":"` + cni.Bandwidth + `","capabilities":{"bandwidth":true}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	for _, list := range []*libcni.NetworkConfigList{currentList, oldList} {
		conf := podWithHostPort("aaa", kithtest.Sandbox(t))
		if _, err := n.runtime.AddNetworkList(t.Context(), oldList, conf); err != nil {
			t.Fatal(err)
		}
		if err := n.runtime.CheckNetworkList(t.Context(), list, conf); err != nil {
			t.Errorf("CHECK: %v", err)
		}
		for range 2 {
			if err := n.runtime.DelNetworkList(t.Context(), list, conf); err != nil {
				t.Errorf("DEL: %v", err)
			}
		}
		if rules := dumpFirewallRules(t); strings.Contains(rules, "8080") {
			t.Errorf("the host port's rules remain after DEL:\n%s", rules)
		}
	}
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

// TestChainedPluginRunsAfterKithCNI checks that a plugin appended to the conflist receives kith-cni's result, including
// for a pod with a host port.
func TestChainedPluginRunsAfterKithCNI(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, _ := newNodeWithDelegates(t)
	runCommand(t, "go", "build", "-o", filepath.Join(n.runtime.Path[0], "tuning"), "github.com/containernetworking/plugins/plugins/meta/tuning")
	ours := n.confList.Plugins[0].Bytes
	list, err := libcni.NetworkConfFromBytes([]byte(`{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"name":"kith","plugins":[` +
		string(ours) + `,{"type":"tuning","sysctl":{"net.ipv4.conf.IFNAME.log_martians":"1"},"dataDir":"` + t.TempDir() + `"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	conf := podWithHostPort("aaa", kithtest.Sandbox(t))
	if _, err := n.runtime.AddNetworkList(t.Context(), list, conf); err != nil {
		t.Fatal(err)
	}
	if got := runInNetns(t, conf.NetNS, "cat", "/proc/sys/net/ipv4/conf/eth0/log_martians"); got != "1\n" {
		t.Errorf("the chained plugin did not run: got log_martians %q, want 1", got)
	}
	if err := n.runtime.CheckNetworkList(t.Context(), list, conf); err != nil {
		t.Errorf("CHECK: %v", err)
	}
	if err := n.runtime.DelNetworkList(t.Context(), list, conf); err != nil {
		t.Errorf("DEL: %v", err)
	}
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}
