// Package agentcmd implements the command line of kith-agent: its flags, and its commands besides the agent itself.
package agentcmd

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/kithnet/kith/agent"
	"github.com/kithnet/kith/agent/bootrules"
	"github.com/kithnet/kith/agent/host"
	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/policy/flow/flowexport"
)

// Main runs kith-agent.
func Main(version string) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := runCommand(ctx, version, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "kith-agent:", err)
		os.Exit(1)
	}
}

func runCommand(ctx context.Context, version string, args []string) error {
	name := ""
	if len(args) > 0 && args[0] != "" && args[0][0] != '-' {
		name, args = args[0], args[1:]
	}
	if name == "node" && len(args) == 1 {
		return host.Run(ctx, nodetask.Task(args[0]), agent.ReservedPorts)
	}
	flags := flag.NewFlagSet("kith-agent "+name, flag.ContinueOnError)
	file := flags.String("config", config.DefaultPath, "configuration `file`")
	procSys := flags.String("proc-sys", "/proc/sys", "`directory` where the node's /proc/sys is mounted writable")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unknown argument %q: see kith-agent -h", flags.Arg(0))
	}
	if name == "version" {
		fmt.Println("kith-agent", version)
		return nil
	}
	if name == "export-flows" {
		return flowexport.Print(ctx, flowexport.SocketPath, os.Stdout)
	}
	cfg, err := config.Load(*file)
	if err != nil {
		return err
	}
	switch name {
	case "":
		if err := config.LimitHeap(); err != nil {
			return err
		}
		log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: cfg.LogLevel}))
		if err := recordConfig(*file); errors.Is(err, installrecord.ErrSettingsOmitted) {
			return err
		} else if err != nil {
			log.Warn("cannot record the configuration on the node; a reinstallation will not find it", "error", err)
		}
		return agent.Run(ctx, agent.Options{Log: log, Config: cfg, ConfigFile: *file, ProcSys: *procSys, Version: version})
	case "install-cni":
		updateBootUnit(cfg)
		return installPlugins(cfg.CNI.BinDir)
	}
	return fmt.Errorf("unknown command %q: use install-cni, export-flows or version, or omit the command to run the agent", name)
}

// recordConfig saves the configuration on the node, where it outlives Kith's namespace.
func recordConfig(file string) error {
	text, errText := os.ReadFile(file)
	token, errToken := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/token")
	if err := errors.Join(errText, errToken); err != nil {
		return err
	}
	return installrecord.RecordConfig(installrecord.Dir, string(text), string(token))
}

// installPlugins copies the CNI plugins to binDir, and records that on the node. It records them after a failure too,
// because some may have been copied.
func installPlugins(binDir string) error {
	failure := conflist.InstallAll(binDir)
	if err := installrecord.AddPlugins(installrecord.Dir, binDir, "/loopback"); err != nil {
		fmt.Fprintln(os.Stderr, "kith-agent: warning: cannot record the CNI plugins for kith uninstall --cleanup:", err)
	}
	return failure
}

// updateBootUnit installs or removes the systemd unit of boot protection, if the host's /etc is mounted. A failure, as
// with a read-only /etc, must not stop the pod: kith-cni then loads the rules at the container runtime's first call.
func updateBootUnit(cfg config.Config) {
	const hostRoot = "/host"
	update := bootrules.RemoveUnit
	if cfg.BootProtection {
		update = bootrules.Unit{
			Conflist: filepath.Join(cfg.CNI.ConfDir, conflist.FileName), Plugin: filepath.Join(cfg.CNI.BinDir, "kith-cni"), RunDir: cfg.RunDir,
		}.Install
	}
	if err := update(hostRoot); err != nil {
		fmt.Fprintln(os.Stderr, "kith-agent: warning: cannot update the systemd unit of boot protection:", err)
	}
}
