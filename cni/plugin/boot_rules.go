package plugin

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/containernetworking/cni/pkg/skel"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/bootload"
)

// afterBootRules returns a command that first loads the saved rules, if this is the first call since the node booted.
// containerd 2 and CRI-O call STATUS before the kubelet starts a pod. containerd 1 calls only DEL, for the sandboxes of
// the last boot, so a drained node depends on Kith's systemd unit.
func afterBootRules(command func(*skel.CmdArgs) error) func(*skel.CmdArgs) error {
	return func(args *skel.CmdArgs) error {
		if conf, err := cni.ParseConf(args.StdinData); err == nil {
			_ = loadBootRules(filepath.Dir(conf.Socket)) // a failure must not fail the call, and the agent reports it
		}
		return command(args)
	}
}

func loadBootRules(runDir string) error {
	loader := bootload.Loader{RulesPath: bootload.RulesPath, RunDir: runDir}
	loader.KubeletStartsPods = os.Getenv("CNI_COMMAND") == "ADD" // hostNetwork pods may have started long before
	outcome, err := loader.Load(bootload.FindNft)
	if outcome.Failed() {
		return fmt.Errorf("load %s: %s", bootload.RulesPath, outcome)
	}
	return err
}

// runBootUnit is the command of Kith's systemd unit.
func runBootUnit(runDir string) {
	if err := loadBootRules(runDir); err != nil {
		fmt.Fprintln(os.Stderr, "kith-cni:", err)
		os.Exit(1)
	}
}
