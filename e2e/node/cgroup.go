package node

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const cgroupRoot = "/sys/fs/cgroup"

// cgroupHierarchy is a cgroup hierarchy that is mounted on the host.
type cgroupHierarchy struct {
	dir          string // mount point relative to /sys/fs/cgroup; empty on a host with only cgroup v2
	mountOptions string // mount options that mount this hierarchy again, such as "cpu,cpuacct"
	v2           bool
}

func mountedHierarchies() ([]cgroupHierarchy, error) {
	f, err := os.Open("/proc/self/mounts")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var found []cgroupHierarchy
	for s := bufio.NewScanner(f); s.Scan(); {
		fields := strings.Fields(s.Text())
		if len(fields) < 4 || (fields[2] != "cgroup" && fields[2] != "cgroup2") {
			continue
		}
		rel, err := filepath.Rel(cgroupRoot, fields[1])
		if err != nil || strings.HasPrefix(rel, "..") {
			continue
		}
		h := cgroupHierarchy{dir: strings.TrimPrefix(rel, "."), v2: fields[2] == "cgroup2"}
		var options []string
		for _, o := range strings.Split(fields[3], ",") {
			if !slices.Contains([]string{"rw", "ro", "relatime", "nosuid", "nodev", "noexec", "nsdelegate", "memory_recursiveprot"}, o) {
				options = append(options, o)
			}
		}
		h.mountOptions = strings.Join(options, ",")
		found = append(found, h)
	}
	if len(found) == 0 {
		return nil, errors.New("no cgroup file system is mounted on " + cgroupRoot)
	}
	return found, nil
}

func joinCgroups(name string) error {
	all, err := mountedHierarchies()
	if err != nil {
		return err
	}
	for _, h := range all {
		if err := h.join(name); err != nil {
			return fmt.Errorf("%s: %w", filepath.Join(cgroupRoot, h.dir), err)
		}
	}
	return nil
}

func (h cgroupHierarchy) join(name string) error {
	parent := filepath.Join(cgroupRoot, h.dir)
	dir := filepath.Join(parent, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if h.v2 && h.dir == "" {
		if err := delegateControllers(parent); err != nil {
			return err
		}
	}
	if err := inheritCPUSet(parent, dir); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0o644)
}

// inheritCPUSet copies the parent's CPUs and memory nodes to a new cgroup v1 cpuset. No process can join an empty
// cpuset.
func inheritCPUSet(parent, dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "cgroup.clone_children")); err != nil {
		return nil
	}
	for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
		value, err := os.ReadFile(filepath.Join(parent, file))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, file), value, 0o644); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(dir, "cgroup.clone_children"), []byte("1"), 0o644)
}

// delegateControllers enables all controllers of a v2 cgroup for its children.
func delegateControllers(dir string) error {
	controllers, err := os.ReadFile(filepath.Join(dir, "cgroup.controllers"))
	if err != nil {
		return err
	}
	for _, c := range strings.Fields(string(controllers)) {
		if err := enableController(dir, c); err != nil {
			return fmt.Errorf("delegate %s: %w", c, err)
		}
	}
	return nil
}

// enableController adds a controller to cgroup.subtree_control. It retries on EBUSY, which the kernel returns until the
// last process has left the cgroup.
func enableController(dir, controller string) error {
	var err error
	for range 100 {
		err = os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), []byte("+"+controller), 0o644)
		if !errors.Is(err, unix.EBUSY) {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
	return err
}

// leaveV2Cgroup moves this process from the node's cgroup to the root cgroup, if the host has only cgroup v2. That is
// needed because a v2 cgroup that contains processes cannot enable controllers for its children.
func leaveV2Cgroup() error {
	all, err := mountedHierarchies()
	if err != nil || len(all) != 1 || !all[0].v2 {
		return err
	}
	return os.WriteFile(filepath.Join(cgroupRoot, all[0].dir, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0o644)
}

// mountCgroups mounts the node's own view of the cgroup hierarchies below root, and moves PID 1 into system.slice. All
// services then share that cgroup, as they do under systemd. If each service had its own CPU weight, together they
// would starve the pods. The move is also needed because a v2 cgroup that contains processes cannot enable controllers
// for its children.
func mountCgroups(root string, all []cgroupHierarchy) error {
	base := filepath.Join(root, cgroupRoot)
	if len(all) == 1 && all[0].v2 && all[0].dir == "" {
		if err := unix.Mount("cgroup2", base, "cgroup2", 0, ""); err != nil {
			return fmt.Errorf("mount cgroup2: %w", err)
		}
		if err := moveToSystemSlice(base); err != nil {
			return err
		}
		return delegateControllers(base)
	}
	if err := unix.Mount("tmpfs", base, "tmpfs", 0, ""); err != nil {
		return fmt.Errorf("mount cgroup root: %w", err)
	}
	for _, h := range all {
		if h.v2 {
			continue
		}
		dir := filepath.Join(base, h.dir)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := unix.Mount("cgroup", dir, "cgroup", 0, h.mountOptions); err != nil {
			return fmt.Errorf("mount cgroup %s: %w", h.mountOptions, err)
		}
		if err := moveToSystemSlice(dir); err != nil {
			return fmt.Errorf("cgroup %s: %w", h.mountOptions, err)
		}
	}
	return nil
}

func moveToSystemSlice(root string) error {
	slice := filepath.Join(root, "system.slice")
	if err := os.MkdirAll(slice, 0o755); err != nil {
		return err
	}
	if err := inheritCPUSet(root, slice); err != nil {
		return err
	}
	return moveProcesses(root, slice)
}

// moveProcesses moves all processes from one cgroup to another. It skips the node's parent process, which appears as
// PID 0 because it is outside the PID namespace, and which leaves the cgroup by itself.
func moveProcesses(from, to string) error {
	procs, err := os.ReadFile(filepath.Join(from, "cgroup.procs"))
	if err != nil {
		return err
	}
	for _, pid := range strings.Fields(string(procs)) {
		if pid == "0" {
			continue
		}
		if err := os.WriteFile(filepath.Join(to, "cgroup.procs"), []byte(pid), 0o644); err != nil {
			return fmt.Errorf("move %s: %w", pid, err)
		}
	}
	return nil
}

// cgroupBusyTimeout is how long a cgroup may stay busy after its last process exits. A loaded machine takes seconds to
// release it.
const cgroupBusyTimeout = time.Minute

// RemoveCgroups removes the cgroups of a node whose processes have exited.
func RemoveCgroups(name string) error {
	all, err := mountedHierarchies()
	if err != nil {
		return err
	}
	var failed []error
	for _, h := range all {
		failed = append(failed, removeCgroupTree(filepath.Join(cgroupRoot, h.dir, name)))
	}
	return errors.Join(failed...)
}

// removeCgroupTree removes a cgroup and its descendants. While any of them is busy it retries from the top, because an
// exiting process may have created more cgroups in the meantime.
func removeCgroupTree(dir string) error {
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		err := tryRemoveCgroupTree(dir)
		busy := errors.Is(err, unix.EBUSY) || errors.Is(err, unix.ENOTEMPTY)
		if !busy || time.Since(start) > cgroupBusyTimeout {
			return err
		}
	}
}

func tryRemoveCgroupTree(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := tryRemoveCgroupTree(filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
	}
	if err := os.Remove(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
