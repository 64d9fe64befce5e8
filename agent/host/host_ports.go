package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/plugins/pkg/utils"

	"github.com/kithnet/kith/agent/hostport"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/netwalk"
)

// deleteHostPorts deletes the NAT rules that the portmap plugin wrote for an attachment.
//
// It uses netlink where it can, because a DEL to portmap may fail, or succeed without deleting anything. portmap picks
// its backend by the programs on its PATH, and the container runtime may have used another PATH: k3s has its own
// iptables.
func (t *taskRunner) deleteHostPorts(ctx context.Context, a cachedAttachment) error {
	if len(a.CapabilityArgs.PortMappings) == 0 {
		return nil
	}
	chain := utils.MustFormatChainNameWithPrefix(a.NetworkName, a.ContainerID, "DN-")
	var ips []netip.Addr
	for _, ip := range a.Result.IPs {
		ips = append(ips, ip.Address.Addr())
	}
	if err := hostport.Delete(a.NetworkName, a.ContainerID, ips); err != nil {
		return fmt.Errorf("delete the NAT rules of host ports: %w", err)
	}
	if err := t.deleteLegacyHostPorts(ctx, a, chain); err != nil {
		// The failure is only a note, because a retry would fail too, and the rest of the node can be cleaned.
		t.addNote("NAT rules of host ports may remain in iptables-legacy (%v): reboot the node", err)
	}
	return nil
}

// deleteLegacyHostPorts sends DEL to portmap if iptables-legacy, which netlink cannot change, has the attachment's
// chain. It verifies that the chain is gone. Its errors do not name the container, so that they make a single note.
func (t *taskRunner) deleteLegacyHostPorts(ctx context.Context, a cachedAttachment, chain string) error {
	if found, err := netwalk.HasLegacyChain("nat", chain); !found {
		return err
	}
	name, dir := "portmap", t.hostPath(t.cfg.CNI.BinDir)
	if a.NetworkName == kithNetworkName {
		name = cni.Portmap
	}
	plugin, err := invoke.FindInPath(name, []string{dir})
	if err != nil {
		return fmt.Errorf("%s is not installed", name)
	}
	conf, err := json.Marshal(map[string]any{
		"cniVersion": "1.0.0", "name": a.NetworkName, "type": name, "runtimeConfig": map[string]any{"portMappings": a.CapabilityArgs.PortMappings},
	})
	if err != nil {
		return err
	}
	// Try both orders. k3s puts its own iptables after the node's on the PATH, or before it with --prefer-bundled-bin.
	nodePath, k3sPath := os.Getenv("PATH"), t.hostPath(t.k3sDataDir(), "data/current/bin/aux")
	for _, searchPath := range [][]string{{nodePath, k3sPath}, {k3sPath, nodePath}} {
		args := argsWithSearchPath{&invoke.Args{Command: "DEL", ContainerID: a.ContainerID, IfName: a.IfName, Path: dir}, searchPath}
		_ = invoke.ExecPluginWithoutResult(ctx, plugin, conf, args, nil) // the check below shows whether DEL worked
		if found, err := netwalk.HasLegacyChain("nat", chain); !found {
			return err
		}
	}
	return errors.New("the node has no iptables program that deletes them")
}

// argsWithSearchPath runs a CNI plugin with the given directories as its PATH.
type argsWithSearchPath struct {
	*invoke.Args
	dirs []string
}

func (a argsWithSearchPath) AsEnv() []string {
	return append(a.Args.AsEnv(), "PATH="+strings.Join(a.dirs, ":"))
}
