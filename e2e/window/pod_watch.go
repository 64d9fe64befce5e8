package window

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// WatchedNode identifies a node to watch for pods: its name, its root directory as seen by this process, and the
// address family of the flows (unix.AF_INET or unix.AF_INET6).
type WatchedNode struct {
	Node, Root string
	Family     int
}

// WatchPods watches a node's network namespaces, and calls found for each existing or new pod as soon as it has an IP
// address. For a new pod, that is before Kith lets its traffic pass.
func WatchPods(ctx context.Context, s WatchedNode, found func(*Endpoint)) error {
	dir := filepath.Join(s.Root, "run", "netns")
	// On a new node, the directory does not exist until the first pod starts.
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("watch for pods: %w", err)
	}
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK) // nonblocking, so that Close interrupts a Read
	if err != nil {
		return fmt.Errorf("watch %s: %w", dir, err)
	}
	if _, err := unix.InotifyAddWatch(watch, dir, unix.IN_CREATE); err != nil {
		unix.Close(watch)
		return fmt.Errorf("watch %s: %w", dir, err)
	}
	file := os.NewFile(uintptr(watch), "inotify")
	context.AfterFunc(ctx, func() { file.Close() })
	known := map[string]bool{}
	scanDir := func() {
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if known[e.Name()] {
				continue
			}
			known[e.Name()] = true
			go func() {
				if e := awaitPod(ctx, s, filepath.Join(dir, e.Name())); e != nil {
					found(e)
				}
			}()
		}
	}
	scanDir()
	go func() {
		buf := make([]byte, 4096)
		for {
			if _, err := file.Read(buf); err != nil {
				return
			}
			scanDir()
		}
	}()
	return nil
}

// awaitPod starts listening in the network namespace at path, and returns the pod's endpoint (End) once it has an IP
// address. It returns nil if the namespace is deleted first, or on a timeout or error.
func awaitPod(ctx context.Context, s WatchedNode, path string) *Endpoint {
	e := &Endpoint{Node: s.Node, nodeRoot: s.Root, netnsPath: path, NetnsCreatedAt: time.Now(), done: make(chan struct{})}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if !pollUntil(ctx, func() bool { return e.openNetns() }) {
		return nil
	}
	if !e.listenAndAwaitAddress(ctx, s.Family) {
		// Close the Endpoint, so that a later call to WatchPods can bind the listening port.
		_ = e.Close()
		return nil
	}
	e.IPAssignedAt = time.Now()
	return e
}

func (e *Endpoint) listenAndAwaitAddress(ctx context.Context, family int) bool {
	handle, err := netlink.NewHandleAt(e.ns)
	if err != nil {
		return false
	}
	defer handle.Close()
	addressed := func() bool { e.Address = eth0Address(handle, family); return e.Address.IsValid() || e.netnsDeleted() }
	return e.listen() == nil && pollUntil(ctx, addressed) && !e.netnsDeleted()
}

// openNetns opens the network namespace, and reports whether it succeeded. It fails until the container runtime has
// bind-mounted the namespace on e.netnsPath.
func (e *Endpoint) openNetns() bool {
	var fs unix.Statfs_t
	if unix.Statfs(e.netnsPath, &fs) != nil || fs.Type != unix.NSFS_MAGIC {
		return false
	}
	ns, err := netns.GetFromPath(e.netnsPath)
	e.ns = ns
	return err == nil
}

func (e *Endpoint) netnsDeleted() bool {
	_, err := os.Stat(e.netnsPath)
	return err != nil
}

func eth0Address(h *netlink.Handle, family int) netip.Addr {
	links, err := h.LinkList()
	if err != nil {
		return netip.Addr{}
	}
	for _, l := range links {
		if l.Attrs().Name != "eth0" {
			continue
		}
		all, _ := h.AddrList(l, family)
		for _, a := range all {
			if addr, ok := netip.AddrFromSlice(a.IP); ok && addr.Unmap().IsGlobalUnicast() {
				return addr.Unmap()
			}
		}
	}
	return netip.Addr{}
}

func pollUntil(ctx context.Context, ok func() bool) bool {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for ctx.Err() == nil {
		if ok() {
			return true
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
	return false
}

// addTimeout limits how long the CNI plugins chained after Kith may take on a busy machine.
const addTimeout = time.Minute

// AwaitCNIAdd waits until CNI ADD for the pod has returned to the container runtime, and returns the time at which that
// happened. It uses the modification time of libcni's cached result, which is written after the last plugin of the
// chain exits and is kept for the pod's lifetime. The time may be up to one kernel tick early, but is never late.
func (e *Endpoint) AwaitCNIAdd(ctx context.Context) (at time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, addTimeout)
	defer cancel()
	if !pollUntil(ctx, func() bool { at, err = e.cniResultTime(); return err != nil || !at.IsZero() }) {
		return time.Time{}, fmt.Errorf("ADD for %s has not returned after %s", e.netnsPath, addTimeout)
	}
	return at, err
}

// cniResultTime returns the modification time of the pod's cached CNI result, or the zero time if there is none yet.
func (e *Endpoint) cniResultTime() (time.Time, error) {
	files, err := filepath.Glob(filepath.Join(e.nodeRoot, "var/lib/cni/results/*-eth0"))
	if err != nil {
		return time.Time{}, err
	}
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			continue // the result of another pod, which was just deleted
		}
		var result struct{ NetNS string }
		if json.Unmarshal(text, &result) != nil || filepath.Base(result.NetNS) != filepath.Base(e.netnsPath) {
			continue // partially written, or the result of another pod
		}
		info, err := os.Stat(name)
		if err != nil {
			return time.Time{}, fmt.Errorf("read when ADD returned: %w", err)
		}
		return info.ModTime(), nil
	}
	return time.Time{}, nil
}

// AttachTimes returns, for each pod of a Kubernetes namespace, when the agent first completed its part of CNI ADD. It
// reads the "pod attached" lines in the agent's log under root. Writing that line is the agent's last step before it
// responds to the plugin.
func AttachTimes(root, namespace string) (map[string]time.Time, error) {
	files, err := filepath.Glob(filepath.Join(root, "var/log/pods/kith-system_kith-*/agent/*.log"))
	if err != nil {
		return nil, err
	}
	at := map[string]time.Time{}
	for _, name := range files {
		text, err := os.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) {
			continue // the kubelet just deleted the log of an old agent container
		}
		if err != nil {
			return nil, fmt.Errorf("read agent's log: %w", err)
		}
		for line := range strings.Lines(string(text)) {
			_, pod, ok := strings.Cut(line, " pod="+namespace+"/")
			if !ok || !strings.Contains(line, `msg="pod attached"`) {
				continue
			}
			pod, _, _ = strings.Cut(pod, " ")
			_, written, _ := strings.Cut(line, " time=")
			written, _, _ = strings.Cut(written, " ")
			when, err := time.Parse(time.RFC3339Nano, written)
			if err != nil {
				return nil, fmt.Errorf("read agent's log: %w", err)
			}
			if _, again := at[pod]; !again {
				at[pod] = when
			}
		}
	}
	return at, nil
}
