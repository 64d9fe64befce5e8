// Command kith-cni is Kith's CNI plugin, which the container runtime executes. It forwards each call to the node's
// agent over a Unix socket, and prints the response. For pods with host ports or bandwidth limits, it also runs
// kith-portmap or kith-bandwidth.
package main

import (
	"context"
	"errors"
	"path/filepath"
	"runtime"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/client"
	"github.com/kithnet/kith/cni/pending"
)

func main() {
	// Pdeathsig kills a child when the thread that started it exits, so stay on a thread that lives as long as the
	// process.
	runtime.LockOSThread()
	skel.PluginMainFuncs(skel.CNIFuncs{
		Add:    add,
		Del:    del,
		Check:  check,
		GC:     gc,
		Status: status,
	}, version.PluginSupports("0.3.1", "0.4.0", "1.0.0", "1.1.0"), "CNI plugin kith-cni")
}

func add(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	result, err := attach(ctx, agent(conf), call(cni.CommandAdd, args))
	if err != nil {
		return err
	}
	result, err = addDelegates(ctx, conf, result)
	if err != nil {
		c := call(cni.CommandDel, args)
		c.AddError = err.Error()
		return undo(err, errors.Join(agent(conf).Del(ctx, c), unmountNetns(c)))
	}
	return types.PrintResult(result, conf.CNIVersion)
}

// cmdDel sends DEL to the agent even if a delegate fails, so that a delegate's failure does not leak an IP and a veth.
func del(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	failed := delDelegates(ctx, conf, conf.PrevResult)
	if err := agent(conf).Del(ctx, call(cni.CommandDel, args)); err != nil {
		return err
	}
	if err := unmountNetns(call(cni.CommandDel, args)); err != nil {
		return err
	}
	if conf.PrevResult == nil {
		// ADD never succeeded and already reported why, so the delegates have nothing to undo. Ignore their errors.
		return nil
	}
	return failed
}

func check(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	ctx := context.Background()
	c := call(cni.CommandCheck, args)
	if isMounted(c) {
		c.Netns = mountPoint(c)
	}
	if err := agent(conf).Check(ctx, c); err != nil {
		return err
	}
	return checkDelegates(ctx, conf, conf.PrevResult)
}

func gc(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	return agent(conf).GC(context.Background(), call(cni.CommandGC, args))
}

// cmdStatus asks the agent only if the node's network has not worked since boot. containerd 2 turns a STATUS failure
// into a NotReady Node, which evicts pods whose network works without the agent.
func status(args *skel.CmdArgs) error {
	conf, err := cni.ParseConf(args.StdinData)
	if err != nil {
		return err
	}
	if servedSinceBoot() {
		return nil
	}
	return agent(conf).Status(context.Background(), call(cni.CommandStatus, args))
}

func agent(conf cni.NetConf) client.Agent {
	dir := filepath.Join(filepath.Dir(conf.Socket), cni.PendingDir)
	return client.Agent{Socket: conf.Socket, Pending: pending.Folder(dir)}
}

func call(command cni.Command, args *skel.CmdArgs) cni.Call {
	return cni.Call{
		Command:     command,
		ContainerID: args.ContainerID,
		Netns:       args.Netns,
		IfName:      args.IfName,
		Args:        args.Args,
		Config:      args.StdinData,
	}
}
