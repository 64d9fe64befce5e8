package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/containernetworking/plugins/pkg/utils"
	"github.com/vishvananda/netlink"
)

const (
	// kithNetworkName is the network name in Kith's conflist.
	kithNetworkName = "kith"
	// cniStateDir is where libcni caches results and host-local records allocations.
	cniStateDir = "/var/lib/cni"
)

// cachedAttachment is the runtime's record of a CNI ADD, in libcni's cache format.
type cachedAttachment struct {
	ContainerID, IfName, NetworkName string
	CapabilityArgs                   struct{ PortMappings []json.RawMessage }
	Result                           struct {
		IPs []struct{ Address netip.Prefix }
	}
}

// releaseAttachments removes the host ports, bandwidth limits and cache files of the selected attachments. The
// container runtime would leave them behind, because it sends DEL to the plugin that is configured when the pod is
// deleted, not to the plugin that added the pod.
func (t *taskRunner) releaseAttachments(ctx context.Context, selected func(cachedAttachment) bool) error {
	var failed error
	shapers := map[string]bool{}
	// Multus has its own cache for the networks to which it delegates. The runtime's cache then names only Multus.
	delegated := listMatching(t.hostPath(cniStateDir, "multus", "results"), "*")
	for _, path := range append(listMatching(t.hostPath(cniStateDir, "results"), "*"), delegated...) {
		var a cachedAttachment
		if data, err := readLimitedFile(path); err != nil || json.Unmarshal(data, &a) != nil || !selected(a) {
			continue
		}
		shapers[utils.MustFormatHashWithPrefix(15, "bwp", a.NetworkName+a.ContainerID)] = true
		if err := t.deleteHostPorts(ctx, a); err != nil {
			failed = errors.Join(failed, fmt.Errorf("delete the host ports of container %s: %w", a.ContainerID, err))
			continue
		}
		failed = errors.Join(failed, os.RemoveAll(path))
	}
	return errors.Join(failed, deleteLinks(func(l netlink.Link) bool { return shapers[l.Attrs().Name] }))
}
