//go:build kernel

package plugin

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/conflist/conflisttest"
	"github.com/kithnet/kith/internal/kithtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestChainedPluginIsKeptWhenAgentRewritesConflist checks that the agent keeps a plugin that another installer appended
// to the conflist. The test uses the real tuning plugin, behind a wrapper that rejects CNI 1.1.0 as older plugins do.
func TestChainedPluginIsKeptWhenAgentRewritesConflist(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	tuning, file := filepath.Join(n.runtime.Path[0], "tuning"), filepath.Join(t.TempDir(), conflist.FileName)
	runCommand(t, "go", "build", "-o", tuning+".real", "github.com/containernetworking/plugins/plugins/meta/tuning")
	must(t, os.WriteFile(tuning, []byte("#!/bin/sh\nconf=$(cat)\ncase $conf in *'\"cniVersion\":\"1.1.0\"'*) exit 1;; esac\necho \"$conf\" | $0.real\n"), 0o755))
	must(t, os.WriteFile(file, fmt.Appendf(nil, `{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"name":"kith","plugins":[%s,
		{"type":"tuning","sysctl":{"net.ipv4.conf.IFNAME.log_martians":"1"},"dataDir":%q}]}`, n.confList.Plugins[0].Bytes, t.TempDir()), 0o644))
	status := func() (err error) {
		n.confList, err = libcni.NetworkConfFromFile(file)
		must(t, err)
		return n.runtime.GetStatusNetworkList(t.Context(), n.confList)
	}
	if status() == nil {
		t.Fatal("the chained plugin accepts CNI 1.1.0")
	}
	conflisttest.Write(t, filepath.Dir(file), filepath.Join(n.dir, "run", "agent.sock"))
	must(t, status())
	pod := n.addPod(t, "aaa", kithtest.Sandbox(t))
	if got := runInNetns(t, pod.NetNS, "cat", "/proc/sys/net/ipv4/conf/eth0/log_martians"); got != "1\n" {
		t.Errorf("the chained plugin did not run: log_martians is %s", got)
	}
}

func TestReservedHostPortIsRefused(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	pod := newRuntimeConf("aaa", kithtest.Sandbox(t))
	pod.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 51820, "containerPort": 80, "protocol": "udp"}}}
	_, err := n.runtime.AddNetworkList(t.Context(), agentConfList(t, filepath.Join(n.dir, "run", "agent.sock")), pod)
	if err == nil || !strings.Contains(err.Error(), "hostPort 51820/UDP") || !strings.Contains(err.Error(), "wireguard.port") {
		t.Errorf("ADD: %v", err)
	}
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}
