// Package daemon implements kith-wireguard: the supervisor, and its child process that runs wireguard-go.
package daemon

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/overlay/wireguard/userspace"
)

// maxHeapBytes is the soft memory limit of the Go runtime. wireguard-go keeps its packet buffers in pools, and the
// limit makes the garbage collector run often enough to reclaim them.
const maxHeapBytes = 256 << 20

// Main runs kith-wireguard.
func Main() {
	devices := flag.String("devices", "kith0,kith1", "comma-separated names of the WireGuard devices")
	file := flag.String("config", "", "the agent's configuration `file`, which selects the WireGuard implementation")
	mode := flag.String("wireguard", os.Getenv("KITH_WIREGUARD"), "WireGuard implementation: auto, kernel or userspace (overrides the file)")
	isWorker := flag.Bool("carry", false, "serve the devices in this process (set by the supervisor)")
	verbose := flag.Bool("verbose", false, "log every handshake")
	flag.Parse()
	level := slog.LevelInfo
	if *verbose {
		level = slog.LevelDebug
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	err := run(ctx, options{strings.Split(*devices, ","), *mode, *file, *isWorker}, log)
	if err != nil {
		log.Error("failed to serve the WireGuard devices", "error", err)
		os.Exit(1)
	}
}

type options struct {
	devices          []string
	mode, configFile string
	isWorker         bool
}

func run(ctx context.Context, o options, log *slog.Logger) error {
	if o.isWorker {
		limit, err := config.HeapLimit(os.Getenv(config.MemoryVariable))
		if err != nil {
			return err
		}
		if os.Getenv("GOMEMLIMIT") == "" {
			debug.SetMemoryLimit(heapLimit(limit))
		}
		userspace.Run(ctx, o.devices, log)
		return nil
	}
	mode, err := selectImplementation(o.mode, o.configFile)
	if err != nil {
		return err
	}
	if mode == wireguard.Kernel {
		log.Info("using kernel WireGuard; this process stays idle", "devices", o.devices)
		<-ctx.Done()
		return nil
	}
	newWorker, err := workerCommandFactory()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	supervise(ctx, newWorker, log)
	return nil
}

// heapLimit returns maxHeapBytes, or the container's limit if that is set and lower.
func heapLimit(container int64) int64 {
	if container > 0 {
		return min(maxHeapBytes, container)
	}
	return maxHeapBytes
}

// selectImplementation returns the WireGuard implementation that name specifies, else the one in the configuration
// file, else the one that the kernel supports.
func selectImplementation(name, file string) (wireguard.Mode, error) {
	if name == "" && file != "" {
		cfg, err := config.Load(file)
		if err != nil {
			return wireguard.Auto, err
		}
		name = string(cfg.WireGuard.Implementation)
	}
	mode, err := wireguard.ParseMode(name)
	if err == nil && mode == wireguard.Auto {
		if mode, err = wireguard.DetectMode(); err != nil {
			err = fmt.Errorf("select the WireGuard implementation: %w", err)
		}
	}
	return mode, err
}
