package plugin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/kithnet/kith/cni"
)

// addDelegates sends ADD to each delegate plugin in order, passing the result along. If one fails, it rolls back the
// delegates that ran.
func addDelegates(ctx context.Context, conf cni.NetConf, result *types100.Result) (*types100.Result, error) {
	for i, d := range conf.Delegates {
		next, err := addDelegate(ctx, conf, d, result)
		if err != nil {
			// Include the failed delegate in the rollback, since it may have done part of its work.
			conf.Delegates = conf.Delegates[:i+1]
			return nil, withCleanupError(delegateError(actionSetUp, d, err), delDelegates(ctx, conf, result))
		}
		result = next
	}
	return result, nil
}

func addDelegate(ctx context.Context, conf cni.NetConf, d cni.Delegate, result *types100.Result) (*types100.Result, error) {
	data, err := conf.DelegateConf(d, result)
	if err != nil {
		return nil, err
	}
	got, err := invoke.DelegateAdd(ctx, d.Name, data, &delegateExec{})
	if err != nil {
		return nil, err
	}
	return types100.NewResultFromResult(got)
}

func checkDelegates(ctx context.Context, conf cni.NetConf, result *types100.Result) error {
	for _, d := range conf.Delegates {
		data, err := conf.DelegateConf(d, result)
		if err != nil {
			return err
		}
		if err := invoke.DelegateCheck(ctx, d.Name, data, &delegateExec{}); err != nil {
			return delegateError(actionCheck, d, err)
		}
	}
	return nil
}

// delDelegates sends DEL to all delegate plugins in reverse order, and returns the first error.
func delDelegates(ctx context.Context, conf cni.NetConf, result *types100.Result) error {
	var failed error
	for _, d := range slices.Backward(conf.Delegates) {
		data, err := conf.DelegateConf(d, result)
		if err == nil {
			err = invoke.DelegateDel(ctx, d.Name, data, &delegateExec{})
		}
		if err != nil && failed == nil {
			failed = delegateError(actionRemove, d, err)
		}
	}
	return failed
}

// delHostPortsOf sends portmap a DEL for abandoned sandboxes. It ignores errors, because the agent allocates no IP
// to which a remaining rule leads.
//
// Only the node's programs can delete rules in iptables-legacy. The plugin therefore does this when a pod with a
// hostPort starts or no IP is free, for each container that has rules but no record, unless a veth has no record
// either.
func delHostPortsOf(ctx context.Context, conf cni.NetConf, add *skel.CmdArgs, containerIDs []string) {
	// portmap ignores a DEL without mappings, and otherwise deletes all rules of the container.
	portmap := cni.Delegate{Name: cni.Portmap, RuntimeConfig: map[string]json.RawMessage{
		"portMappings": []byte(`[{"hostPort": 1, "containerPort": 1, "protocol": "tcp"}]`),
	}}
	path, findErr := invoke.FindInPath(portmap.Name, filepath.SplitList(add.Path))
	data, err := conf.DelegateConf(portmap, nil)
	if findErr != nil || err != nil {
		return
	}
	for _, id := range containerIDs {
		args := &invoke.Args{Command: "DEL", ContainerID: id, IfName: add.IfName, Path: add.Path}
		_ = invoke.ExecPluginWithoutResult(ctx, path, data, args, &delegateExec{})
	}
}

// withCleanupError adds the error of a failed rollback to the error of an ADD. It omits the rollback's error if both
// have the same text.
func withCleanupError(err, cleanupErr error) error {
	if cleanupErr == nil || cleanupErr.Error() == err.Error() {
		return err
	}
	cniErr := cni.ToError(err)
	return types.NewError(cniErr.Code, cniErr.Msg, fmt.Sprintf("%s; cleanup also failed: %v", cniErr.Details, cleanupErr))
}

// The verbs with which error messages describe a delegate's ADD, CHECK and DEL.
const (
	actionSetUp  = "set up"
	actionCheck  = "check"
	actionRemove = "remove"
)

// delegateError returns a CNI error that says which action of a delegate failed, and how to fix it.
func delegateError(action string, d cni.Delegate, err error) error {
	code := types.ErrInternal
	var cniErr *types.Error
	if errors.As(err, &cniErr) {
		code = cniErr.Code
	}
	what, fix := fmt.Sprintf("cannot %s the pod's %s (%s)", action, d.Feature, d.Name), delegateRemedy(d)
	if action == actionSetUp {
		fix += map[string]string{
			cni.Portmap:   ", or remove hostPort from the pod",
			cni.Bandwidth: ", or remove the pod's annotations kubernetes.io/ingress-bandwidth and kubernetes.io/egress-bandwidth",
		}[d.Name]
	}
	return types.NewError(code, what, err.Error()+": "+fix)
}

func delegateRemedy(d cni.Delegate) string {
	if _, err := invoke.FindInPath(d.Name, filepath.SplitList(os.Getenv("CNI_PATH"))); err != nil {
		return "restart Kith's pod on this node, which installs " + d.Name
	}
	if d.Name == cni.Bandwidth {
		return "the kernel needs ifb, sch_tbf, sch_ingress and act_mirred: load these modules on the node"
	}
	for _, tool := range []string{"iptables", "nft"} {
		if _, err := exec.LookPath(tool); err == nil {
			return "check why " + tool + " does not work on the node"
		}
	}
	return fmt.Sprintf("neither nft nor iptables is in the container runtime's PATH (%s): install nftables or iptables on the node", os.Getenv("PATH"))
}
