package kind

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/internal/noproxy"
)

const (
	dockerSocket    = runDir + "/docker.sock"
	daemonStateFile = runDir + "/engine.json"
	logFile         = runDir + "/engine.log"
	// engineCgroup is the parent cgroup of all the engine's containers.
	engineCgroup = "kith-kind"
	// engineMTU is the MTU of the engine's default network, from which kind copies that of the nodes. It is the largest
	// that a veth allows, and Docker Desktop appears to use it.
	engineMTU = "65535"
	// uplinkName is the name of both ends of the veth pair between the host and the Docker engine's network namespace.
	// The pair's IPs are in 198.18.0.0/15, which is reserved for benchmarks and so does not collide with real networks.
	uplinkName   = "kindup0"
	uplinkSubnet = "198.19.254.0/30"
	hostSideIP   = "198.19.254.1"
	engineSideIP = "198.19.254.2"
)

// daemonTimeout limits the start or stop of a daemon on a busy machine. It normally takes seconds.
const daemonTimeout = 2 * time.Minute

// dockerDaemon is a Docker engine that this package started. It is saved in daemonStateFile, so that Down can find it.
type dockerDaemon struct {
	PID int `json:"pid"`
	// Start is the process's start time in clock ticks, which distinguishes it from a later process with the same PID.
	Start string `json:"start"`
	// Tools is the directory of the unpacked Debian packages.
	Tools string `json:"tools"`
}

func (d dockerDaemon) engine() dockerEngine {
	tools := toolDirs(d.Tools)
	return dockerEngine{
		toolDirs:         tools,
		kindPrefix:       d.nsenterPrefix(),
		env:              append(noproxy.Variables(uplinkSubnet), "DOCKER_HOST=unix://"+dockerSocket, "PATH="+searchPath(tools)),
		apiServerAddress: engineSideIP,
	}
}

// nsenterPrefix returns the command prefix that enters the engine's network namespace.
func (d dockerDaemon) nsenterPrefix() []string {
	return []string{"nsenter", "--net", "--target", strconv.Itoa(d.PID)}
}

func toolDirs(tree string) []string {
	var dirs []string
	for _, dir := range []string{"usr/sbin", "usr/bin", "sbin", "bin"} {
		dirs = append(dirs, filepath.Join(tree, dir))
	}
	return dirs
}

func searchPath(tools []string) string {
	return strings.Join(append(tools, os.Getenv("PATH"), "/usr/sbin", "/sbin"), ":")
}

// runningDaemon returns the engine that an earlier Up started, and whether it is still running.
func runningDaemon() (dockerDaemon, bool) {
	data, err := os.ReadFile(daemonStateFile)
	if err != nil {
		return dockerDaemon{}, false
	}
	var d dockerDaemon
	if json.Unmarshal(data, &d) != nil {
		return dockerDaemon{}, false
	}
	return d, d.alive()
}

func (d dockerDaemon) alive() bool {
	start, err := startTime(d.PID)
	return err == nil && start == d.Start
}

// startTime returns a process's start time, which is field 22 of /proc/PID/stat. It returns an error for a zombie.
func startTime(pid int) (string, error) {
	data, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return "", err
	}
	fields := strings.Fields(string(data[strings.LastIndexByte(string(data), ')')+1:]))
	if len(fields) < 20 || fields[0] == "Z" {
		return "", os.ErrProcessDone
	}
	return fields[19], nil
}

func startDaemon(ctx context.Context, b *artifacts.Builder, set artifacts.Set) (dockerDaemon, error) {
	if d, ok := runningDaemon(); ok {
		return d, nil
	}
	tools, err := unpackEngineTools(ctx, b)
	if err != nil {
		return dockerDaemon{}, fmt.Errorf("container engine: %w", err)
	}
	b.Logf("starting a container engine")
	if err := setCgroupWeight(); err != nil {
		return dockerDaemon{}, fmt.Errorf("container engine: %w", err)
	}
	d, err := launchDockerd(tools, filepath.Join(b.Cache, "kind", "docker"), set.Bin("runc-clamp"))
	if err != nil {
		return dockerDaemon{}, fmt.Errorf("container engine: %w", err)
	}
	if err := errors.Join(d.awaitAndConnect(ctx), d.removeStaleContainers(ctx), d.removeNetworks(ctx)); err != nil {
		return dockerDaemon{}, errors.Join(fmt.Errorf("container engine: %w (see %s)", err, logFile), d.stop(context.WithoutCancel(ctx)))
	}
	return d, nil
}

// setCgroupWeight gives the Docker engine's cgroup three times the default CPU weight. In Kith's other test clusters,
// each node has a top-level cgroup with the default weight. Without this, a whole kind cluster on a busy machine would
// get only as much CPU time as one of those nodes.
func setCgroupWeight() error {
	for _, h := range []struct{ root, marker, file, weight string }{
		{"/sys/fs/cgroup/cpu", "cpu.shares", "cpu.shares", "3072"},
		{"/sys/fs/cgroup", "cgroup.controllers", "cpu.weight", "300"},
	} {
		if _, err := os.Stat(filepath.Join(h.root, h.marker)); err != nil {
			continue // the host uses the other cgroup version
		}
		dir := filepath.Join(h.root, engineCgroup)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		// the file exists only if the CPU controller is enabled
		if _, err := os.Stat(filepath.Join(dir, h.file)); err == nil {
			return os.WriteFile(filepath.Join(dir, h.file), []byte(h.weight), 0o644)
		}
	}
	return nil
}

// removeStaleContainers removes the containers that a killed engine left in the store. Their clusters died with that
// engine.
func (d dockerDaemon) removeStaleContainers(ctx context.Context) error {
	e := d.engine()
	out, err := e.runDocker(ctx, "ps", "--all", "--quiet")
	left := strings.Fields(out)
	if err != nil || len(left) == 0 {
		return err
	}
	_, err = e.runDocker(ctx, append([]string{"rm", "--force", "--volumes"}, left...)...)
	return err
}

// removeNetworks removes the networks in the store, because kind would reuse one whatever its MTU.
func (d dockerDaemon) removeNetworks(ctx context.Context) error {
	_, err := d.engine().runDocker(ctx, "network", "prune", "--force")
	return err
}

// unpackEngineTools unpacks the Docker packages into the cache, and returns their directory. Installing
// the packages would start Docker as a service in the host's network namespace.
func unpackEngineTools(ctx context.Context, b *artifacts.Builder) (string, error) {
	if err := b.EnsurePackages(ctx, artifacts.NodePackages()...); err != nil {
		return "", err
	}
	tree := filepath.Join(b.Cache, "kind", "engine")
	if _, err := os.Stat(tree); err == nil {
		return tree, nil
	}
	b.Logf("downloading Docker")
	work := tree + ".new"
	if err := errors.Join(os.RemoveAll(work), os.MkdirAll(work, 0o755)); err != nil {
		return "", err
	}
	// Since Debian 13, the client has a package of its own.
	if err := debian.UnpackAll(ctx, work, "docker.io", debian.IfAvailable("docker-cli")); err != nil {
		return "", err
	}
	return tree, os.Rename(work, tree)
}

// namespaceSetupScript runs in the engine's new namespaces. It mounts a new sysfs, which shows the new network
// namespace, mounts the host's cgroups back under it, and then execs the engine.
const namespaceSetupScript = `set -e
mkdir -p "$1"
mount --rbind /sys/fs/cgroup "$1"
mount -t sysfs sysfs /sys
mount --rbind "$1" /sys/fs/cgroup
ip link set lo up
shift
exec "$@"`

func launchDockerd(tools, data, runtime string) (dockerDaemon, error) {
	// Clean up after an engine that was killed. The PID in its PID file may have been reused, and its veth pair remains
	// as long as any process is in its network namespace.
	pidFile := runDir + "/docker.pid"
	_ = os.Remove(pidFile)
	removeUplink()
	log, err := os.Create(logFile)
	if err != nil {
		return dockerDaemon{}, err
	}
	defer log.Close()
	d := dockerDaemon{Tools: tools}
	e := d.engine()
	cmd := exec.Command("sh", "-c", namespaceSetupScript, "sh", runDir+"/cgroup", e.lookPath("dockerd"),
		"--host", "unix://"+dockerSocket, "--data-root", data, "--exec-root", runDir+"/exec", "--pidfile", pidFile,
		"--exec-opt", "native.cgroupdriver=cgroupfs", "--cgroup-parent", "/"+engineCgroup, "--default-cgroupns-mode", "private",
		"--add-runtime", "clamp="+runtime, "--default-runtime", "clamp", "--mtu", engineMTU)
	cmd.Env = append(os.Environ(), append(e.env, libraryPath(tools)...)...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	if err := cmd.Start(); err != nil {
		return dockerDaemon{}, err
	}
	go func() { _ = cmd.Wait() }() // reap the child if it exits before this process does
	d.PID = cmd.Process.Pid
	if d.Start, err = startTime(d.PID); err != nil {
		return dockerDaemon{}, fmt.Errorf("it ended at once (see %s): %w", logFile, err)
	}
	record, err := json.Marshal(d)
	if err != nil {
		return dockerDaemon{}, err
	}
	return d, os.WriteFile(daemonStateFile, record, 0o600)
}

// libraryPath returns the environment that lets the unpacked programs find their unpacked libraries.
func libraryPath(tree string) []string {
	dirs, err := filepath.Glob(filepath.Join(tree, "usr", "lib", "*-linux-gnu"))
	if err != nil || len(dirs) == 0 {
		return nil
	}
	return []string{"LD_LIBRARY_PATH=" + strings.Join(dirs, ":")}
}

// awaitAndConnect waits until the engine responds, and then connects its network namespace to the host's.
func (d dockerDaemon) awaitAndConnect(ctx context.Context) error {
	e := d.engine()
	err := poll(ctx, daemonTimeout, func() error {
		if !e.isResponding(ctx) {
			return errors.New("it does not answer")
		}
		return nil
	})
	if err != nil {
		return err
	}
	pid := strconv.Itoa(d.PID)
	inside := append(d.nsenterPrefix(), "ip")
	for _, args := range [][]string{
		{"ip", "link", "add", uplinkName, "type", "veth", "peer", "name", uplinkName, "netns", pid},
		{"ip", "address", "add", hostSideIP + "/30", "dev", uplinkName},
		{"ip", "link", "set", uplinkName, "up"},
		append(inside, "address", "add", engineSideIP+"/30", "dev", uplinkName),
		append(inside, "link", "set", uplinkName, "up"),
	} {
		if _, err := runCommand(exec.CommandContext(ctx, args[0], args[1:]...)); err != nil {
			return err
		}
	}
	return nil
}

// stop stops the engine and its containers. Its image store stays in the cache.
func (d dockerDaemon) stop(ctx context.Context) error {
	if d.alive() {
		if err := syscall.Kill(d.PID, syscall.SIGTERM); err != nil {
			return fmt.Errorf("stop container engine: %w", err)
		}
	}
	err := poll(ctx, daemonTimeout, func() error {
		if d.alive() {
			return fmt.Errorf("stop container engine: process %d does not end", d.PID)
		}
		return nil
	})
	if err != nil {
		return err
	}
	removeCgroups()
	// Delete the veth explicitly, because the kernel tears down a network namespace asynchronously.
	removeUplink()
	return os.RemoveAll(runDir)
}

func removeUplink() {
	if _, err := os.Stat("/sys/class/net/" + uplinkName); err == nil {
		_, _ = runCommand(exec.Command("ip", "link", "delete", uplinkName))
	}
}

// removeCgroups removes the engine's empty cgroups, innermost first, in every hierarchy. The kernel refuses to remove
// one that is still in use.
func removeCgroups() {
	for _, pattern := range []string{"/sys/fs/cgroup/" + engineCgroup, "/sys/fs/cgroup/*/" + engineCgroup} {
		roots, _ := filepath.Glob(pattern)
		for _, root := range roots {
			var dirs []string
			_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
				if err == nil && entry.IsDir() {
					dirs = append(dirs, path)
				}
				return nil
			})
			for i := len(dirs) - 1; i >= 0; i-- {
				_ = unix.Rmdir(dirs[i])
			}
		}
	}
}
