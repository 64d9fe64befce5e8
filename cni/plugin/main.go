// Package plugin implements kith-cni. It forwards each call of the container runtime to the node's agent, runs the
// delegate plugins, and loads the boot rules at the first call after a boot.
package plugin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/cni/client"
	"github.com/kithnet/kith/cni/pending"
)

// Main runs kith-cni.
func Main() {
	// Delegates are started with Pdeathsig, which kills them when the starting thread exits. Lock the main thread,
	// which lives as long as the process.
	runtime.LockOSThread()
	if len(os.Args) == 3 && os.Args[1] == bootload.Command {
		runBootUnit(os.Args[2])
		return
	}
	skel.PluginMainFuncs(skel.CNIFuncs{
		Add:    afterBootRules(cmdAdd),
		Del:    afterBootRules(cmdDel),
		Check:  afterBootRules(cmdCheck),
		GC:     afterBootRules(cmdGC),
		Status: afterBootRules(cmdStatus),
	}, version.PluginSupports("0.3.1", "0.4.0", "1.0.0", "1.1.0"), "CNI plugin kith-cni")
}

func cmdAdd(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	result, err := addAttachment(ctx, agentClient(conf), newCall(cni.CommandAdd, args))
	if cniErr := cni.ToError(err); cniErr != nil && cniErr.Code == cni.CodeLeftoverHostPorts {
		delHostPortsOf(ctx, conf, args, strings.Fields(cniErr.Details))
		c := newCall(cni.CommandAdd, args)
		c.IsRetry = true
		result, err = addAttachment(ctx, agentClient(conf), c)
	}
	if err != nil {
		return err
	}
	result, err = addDelegates(ctx, conf, result)
	if err != nil {
		c := newCall(cni.CommandDel, args)
		c.AddError = err.Error()
		return withCleanupError(err, errors.Join(agentClient(conf).Del(ctx, c), unmountNetns(c)))
	}
	return types.PrintResult(result, conf.CNIVersion)
}

// cmdDel sends DEL to the agent even if a delegate fails, so that a delegate's failure does not leak an IP and a veth.
func cmdDel(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	failed := delDelegates(ctx, conf, conf.PrevResult)
	if err := agentClient(conf).Del(ctx, newCall(cni.CommandDel, args)); err != nil {
		return err
	}
	if err := unmountNetns(newCall(cni.CommandDel, args)); err != nil {
		return err
	}
	if conf.PrevResult == nil {
		// ADD never succeeded and already reported why, so the delegates have nothing to undo. Ignore their errors.
		return nil
	}
	return failed
}

func cmdCheck(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	c := newCall(cni.CommandCheck, args)
	if isNetnsMounted(c) {
		c.Netns = netnsMountPoint(c)
	}
	if err := agentClient(conf).Check(ctx, c); err != nil {
		return err
	}
	return checkDelegates(ctx, conf, conf.PrevResult)
}

func cmdGC(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	return agentClient(conf).GC(context.Background(), newCall(cni.CommandGC, args))
}

// cmdStatus reports success without asking the agent if the node's network has been set up since boot. containerd 2
// turns a STATUS failure into a NotReady Node, so an agent outage would otherwise evict pods whose network still works.
func cmdStatus(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	if networkSetUpSinceBoot() {
		return nil
	}
	return agentClient(conf).Status(context.Background(), newCall(cni.CommandStatus, args))
}

func agentClient(conf cni.NetConf) client.Agent {
	dir := filepath.Join(filepath.Dir(conf.Socket), cni.PendingDir)
	return client.Agent{Socket: conf.Socket, Pending: pending.Dir(dir)}
}

func newCall(command cni.Command, args *skel.CmdArgs) cni.Call {
	return cni.Call{
		Command:     command,
		ContainerID: args.ContainerID,
		Netns:       args.Netns,
		IfName:      args.IfName,
		Args:        args.Args,
		Config:      args.StdinData,
	}
}
