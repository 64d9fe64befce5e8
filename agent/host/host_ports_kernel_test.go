//go:build kernel

package host

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/invoke"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
)

// linkTools fills dir with links to the programs of a firewall backend: "nftables", or iptables' "nft" or "legacy".
func linkTools(t *testing.T, dir, backend string) {
	t.Helper()
	target, names := "xtables-"+backend+"-multi", []string{"iptables", "ip6tables"}
	if backend == "nftables" {
		target, names = "nft", []string{"nft"}
	}
	program, err := exec.LookPath(target)
	err = errors.Join(err, os.MkdirAll(dir, 0o755))
	for _, name := range names {
		err = errors.Join(err, os.Symlink(program, filepath.Join(dir, name)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func mustRunShell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("/bin/sh", "-ec", "PATH=/usr/sbin:/usr/bin:/sbin:/bin; "+script).CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

func buildPortmap(t *testing.T, path string) {
	t.Helper()
	if out, err := exec.Command("go", "build", "-o", path, "github.com/containernetworking/plugins/plugins/meta/portmap").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// addHostPorts runs portmap from toolDir for a dual-stack container with the given host number, and caches the result
// as a runtime does.
func addHostPorts(t *testing.T, n *taskRunner, toolDir string, host int) {
	t.Helper()
	id, mappings := fmt.Sprint("container", host), fmt.Sprintf(`[{"hostPort":%[1]d,"containerPort":80,"protocol":"tcp"},{"hostPort":%[1]d,"containerPort":80,"protocol":"udp"}]`, 8000+host)
	conf := fmt.Sprintf(`{"cniVersion":"1.0.0","name":"kith","type":"portmap","runtimeConfig":{"portMappings":%s},
		"prevResult":{"cniVersion":"1.0.0","ips":[{"address":"10.1.0.%[2]d/32"},{"address":"fd00::%[2]d/128"}]}}`, mappings, host)
	args := argsWithSearchPath{&invoke.Args{Command: "ADD", ContainerID: id, NetNS: kithtest.Sandbox(t), IfName: "eth0", Path: "/"}, []string{toolDir}}
	cached := fmt.Sprintf(`{"containerId":%q,"ifName":"eth0","networkName":"kith","capabilityArgs":{"portMappings":%s}}`, id, mappings)
	err := errors.Join(
		invoke.ExecPluginWithoutResult(t.Context(), n.hostPath(n.cfg.CNI.BinDir, cni.Portmap), []byte(conf), args, nil),
		os.MkdirAll(n.hostPath(cniStateDir, "results"), 0o755),
		os.WriteFile(n.hostPath(cniStateDir, "results", id), []byte(cached), 0o644),
	)
	if err != nil {
		t.Error(err)
	}
}

// TestHostPortsAreDeletedWithoutRuntimesTools checks each backend of the real portmap plugin on a node whose PATH lacks
// the programs that the container runtime had.
func TestHostPortsAreDeletedWithoutRuntimesTools(t *testing.T) {
	portmap := filepath.Join(t.TempDir(), cni.Portmap)
	buildPortmap(t, portmap)
	const k3sTools = k3sDefaultDataDir + "/data/current/bin/aux"
	for _, tt := range []struct {
		name, backend, toolDir, nodeBackend string
		wantNote                            bool
	}{
		{"nftables", "nftables", "/elsewhere", "", false},
		{"iptables-nft and no tool", "nft", "/elsewhere", "", false},
		{"iptables-nft and nft alone", "nft", "/elsewhere", "nftables", false},
		{"iptables-legacy of k3s", "legacy", k3sTools, "nftables", false},
		{"iptables-legacy of k3s beside iptables-nft", "legacy", k3sTools, "nft", false},
		{"iptables-legacy and nft alone", "legacy", "/elsewhere", "nftables", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n, dump := newRunnerWithFiles(t, nil), "iptables-nft-save; ip6tables-nft-save"
			switch tt.backend {
			case "legacy":
				kithtest.RequireLegacyIPTables(t)
				dump = "iptables-legacy-save; ip6tables-legacy-save"
			case "nftables":
				dump = "nft list ruleset"
			}
			binDir, nodeTools := n.hostPath(n.cfg.CNI.BinDir), t.TempDir()
			if err := errors.Join(os.MkdirAll(binDir, 0o755), os.Symlink(portmap, filepath.Join(binDir, cni.Portmap))); err != nil {
				t.Fatal(err)
			}
			linkTools(t, n.hostPath(tt.toolDir), tt.backend)
			if tt.nodeBackend != "" {
				linkTools(t, nodeTools, tt.nodeBackend)
			}
			t.Setenv("PATH", nodeTools)
			kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
				addHostPorts(t, n, n.hostPath(tt.toolDir), 2)
				addHostPorts(t, n, n.hostPath(tt.toolDir), 3)
				if err := n.releaseAttachments(t.Context(), func(a cachedAttachment) bool { return a.ContainerID == "container2" }); err != nil {
					t.Error(err)
				}
				rules := mustRunShell(t, dump)
				for text, want := range map[string]bool{"10.1.0.2": tt.wantNote, "fd00::2": tt.wantNote, "container2": tt.wantNote, "10.1.0.3": true, "fd00::3": true} {
					if got := strings.Contains(rules, text); got != want {
						t.Errorf("rules with %s: got %v, want %v:\n%s", text, got, want, rules)
					}
				}
			})
			if got := len(n.result.Notes) > 0; got != tt.wantNote {
				t.Errorf("got the notes %q, want a note: %v", n.result.Notes, tt.wantNote)
			}
		})
	}
}

func TestHostPortsOfPodsAttachedThroughMultusAreDeleted(t *testing.T) {
	n, tools := newRunnerWithFiles(t, map[string]string{cniStateDir + "/multus/container2": "[]"}), t.TempDir()
	buildPortmap(t, n.hostPath(n.cfg.CNI.BinDir, cni.Portmap))
	linkTools(t, tools, "nftables")
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		addHostPorts(t, n, tools, 2)
		err := errors.Join(
			os.Rename(n.hostPath(cniStateDir, "results"), n.hostPath(cniStateDir, "multus", "results")),
			n.releaseAttachments(t.Context(), func(a cachedAttachment) bool { return a.NetworkName == kithNetworkName }),
		)
		if rules := mustRunShell(t, "nft list ruleset"); err != nil || strings.Contains(rules, "container2") {
			t.Errorf("got error %v and these rules, want no host port:\n%s", err, rules)
		}
	})
}

func TestKubeRouterChainsAreFoundInBothBackends(t *testing.T) {
	for _, program := range []string{"iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"} {
		t.Run(program, func(t *testing.T) {
			if strings.HasSuffix(program, "legacy") {
				kithtest.RequireLegacyIPTables(t)
			}
			kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
				for i, args := range []string{"-A FORWARD -m comment --comment KUBE-ROUTER-FORWARD", "-N KUBE-ROUTER-FORWARD"} {
					mustRunShell(t, program+" -w "+args)
					if got, err := hasKubeRouterChains(); got != (i == 1) || err != nil {
						t.Errorf("after %s: got %v, %v, want %v", args, got, err, i == 1)
					}
				}
			})
		})
	}
}
