package plugin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/client"
)

// netnsDir is the only directory of network namespaces that the agent's container shares with the node. If a pod's
// namespace is elsewhere, the plugin bind-mounts it into this directory. A mount is used instead of passing a file
// descriptor, because a mount survives an agent restart.
const netnsDir = "/run/netns"

// addAttachment sends ADD to the agent, with a network namespace path that the agent can open.
func addAttachment(ctx context.Context, agent client.Agent, c cni.Call) (*types100.Result, error) {
	// Never send a path like /proc/PID/ns/net, as cri-dockerd passes: in the agent's PID namespace, that PID may be
	// another process. Bind-mount the namespace instead.
	if !strings.HasPrefix(c.Netns, "/proc/") {
		result, err := agent.Add(ctx, c)
		if err == nil || cni.ToError(err).Code != types.ErrInvalidNetNS || ns.IsNSorErr(c.Netns) != nil {
			return result, err
		}
	}
	if isNetnsMounted(c) {
		return nil, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_CONTAINERID, CNI_IFNAME: already attached", netnsMountPoint(c))
	}
	if err := mountNetns(c); err != nil {
		return nil, withCleanupError(types.NewError(types.ErrInvalidNetNS, "CNI_NETNS: cannot pass it to the agent", err.Error()), unmountNetns(c))
	}
	c.Netns = netnsMountPoint(c)
	result, err := agent.Add(ctx, c)
	if err != nil {
		return nil, withCleanupError(err, unmountNetns(c))
	}
	return result, nil
}

func netnsMountPoint(c cni.Call) string {
	return filepath.Join(netnsDir, cni.Key{ContainerID: c.ContainerID, IfName: c.IfName}.HostInterface())
}

func isNetnsMounted(c cni.Call) bool { return ns.IsNSorErr(netnsMountPoint(c)) == nil }

func mountNetns(c cni.Call) error {
	if err := ns.IsNSorErr(c.Netns); err != nil {
		return err
	}
	if err := os.MkdirAll(netnsDir, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(netnsMountPoint(c), nil, 0o600); err != nil {
		return err
	}
	if err := unix.Mount(c.Netns, netnsMountPoint(c), "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("bind-mount %s at %s: %w", c.Netns, netnsMountPoint(c), err)
	}
	return nil
}

// unmountNetns removes the bind mount of the call's network namespace. It succeeds if there is none.
func unmountNetns(c cni.Call) error {
	if _, err := os.Lstat(netnsMountPoint(c)); err != nil {
		return nil
	}
	if err := unix.Unmount(netnsMountPoint(c), unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount %s: %w", netnsMountPoint(c), err)
	}
	// Ignore EBUSY, which must not block the pod's deletion. It occurs if `ip netns add` has mounted over the
	// directory, which hides the bind mount from the unmount above.
	if err := os.Remove(netnsMountPoint(c)); err != nil && !errors.Is(err, unix.EBUSY) {
		return err
	}
	return nil
}
