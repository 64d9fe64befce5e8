package staterecovery

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/veth"
)

// AttachmentRecovery recovers the attachments that the IPAM journal has lost. The kernel shows which veths exist, and
// the runtime's cache shows which pod each veth belongs to. Neither needs the API server.
type AttachmentRecovery struct {
	Log   *slog.Logger
	Links *veth.Links
	// CacheDir is the runtime's CNI state directory.
	CacheDir string

	// unidentifiedVeths has the IPs of the veths whose pod is unknown, by interface name.
	unidentifiedVeths map[string][]netip.Addr
}

// OpenStore opens the IPAM journal in dir, and rebuilds it if necessary. It must return before ReservedIPs is called.
func (r *AttachmentRecovery) OpenStore(dir string) (*ipam.Store, error) {
	store, err := ipam.OpenAndRecover(dir, r.findLost)
	if err != nil || len(store.List()) > 0 {
		return store, err
	}
	// A power loss can destroy both the journal and the veths. The restarting pods would then get each other's IPs, and
	// with them each other's access on a node that is cut off.
	var previous []netip.Addr
	for _, a := range readRuntimeCache(r.CacheDir) {
		previous = append(previous, a.Addresses...)
	}
	if err := store.MarkFreed(previous); err != nil {
		r.Log.Warn("failed to record the IPs of the pods before the reboot; they may be reused at once", "error", err)
	}
	return store, nil
}

// findLost returns the attachments of the veths that have no complete record.
func (r *AttachmentRecovery) findLost(recorded []cni.Attachment) (lost []cni.Attachment, err error) {
	sides, err := r.readHostSides()
	if err != nil {
		return nil, err
	}
	owners := ipOwners(sides, recorded)
	for _, a := range recorded {
		if a.Complete {
			delete(sides, a.HostInterface)
		}
	}
	if len(sides) == 0 {
		return nil, nil
	}
	cached := readRuntimeCache(r.CacheDir)
	r.unidentifiedVeths = map[string][]netip.Addr{}
	for _, name := range slices.Sorted(maps.Keys(sides)) {
		a, found := cached[name]
		if !found || !agreesWithKernel(a, sides[name], owners) {
			r.unidentifiedVeths[name] = kernelIPs(sides[name])
			r.Log.Warn("neither the IPAM journal nor the runtime has a completed ADD for a veth; its traffic is blocked and its IPs stay reserved",
				"interface", name, "ips", r.unidentifiedVeths[name], "cache", r.CacheDir)
			continue
		}
		for _, addr := range a.Addresses {
			owners[addr] = name
		}
		lost = append(lost, withKernelState(a, sides[name]))
		r.Log.Warn("recovered an attachment that the IPAM journal had lost", "pod", a.Pod.Namespace+"/"+a.Pod.Name, "ips", a.Addresses)
	}
	return lost, nil
}

// ReservedIPs returns the IPs of the veths that OpenStore could not recover, for as long as those veths exist.
func (r *AttachmentRecovery) ReservedIPs() (all []netip.Addr) {
	if len(r.unidentifiedVeths) == 0 {
		return nil
	}
	existing, err := r.Links.List(context.Background())
	for name, ips := range r.unidentifiedVeths {
		if err != nil || slices.Contains(existing, name) {
			all = append(all, ips...)
		}
	}
	return all
}

func (r *AttachmentRecovery) readHostSides() (map[string]cni.HostSide, error) {
	watch, err := r.Links.Watch()
	if err != nil {
		return nil, err
	}
	defer func() { _ = watch.Close() }()
	return watch.Read(context.Background())
}

// withKernelState sets the fields of a cached attachment that the cache lacks, or that may have changed since the ADD.
func withKernelState(a cni.Attachment, side cni.HostSide) cni.Attachment {
	if link, err := net.InterfaceByName(a.HostInterface); err == nil {
		a.MTU = link.MTU
	}
	if mac, found := side.Neighbors[a.Addresses[0]]; found {
		a.PodMAC = mac
	}
	return a
}

// kernelIPs returns the IPs that have a host route or a permanent neighbor entry on a veth.
func kernelIPs(side cni.HostSide) []netip.Addr {
	ips := slices.AppendSeq(slices.Collect(maps.Keys(side.Routes)), maps.Keys(side.Neighbors))
	slices.SortFunc(ips, netip.Addr.Compare)
	return slices.Compact(ips)
}

// ipOwners maps each IP that an existing veth uses to the name of that veth.
func ipOwners(sides map[string]cni.HostSide, recorded []cni.Attachment) map[netip.Addr]string {
	owners := map[netip.Addr]string{}
	for name, side := range sides {
		for _, addr := range kernelIPs(side) {
			owners[addr] = name
		}
	}
	for _, a := range recorded {
		if _, exists := sides[a.HostInterface]; exists {
			for _, addr := range a.Addresses {
				owners[addr] = a.HostInterface
			}
		}
	}
	return owners
}

// agreesWithKernel reports whether a cached attachment has all IPs of its veth, and none of another veth. This check
// detects damage to the cache, which has no checksums. The attachment may have more IPs than the kernel, because the
// kernel flushes the routes and neighbor entries of a veth that is set down.
func agreesWithKernel(a cni.Attachment, side cni.HostSide, owners map[netip.Addr]string) bool {
	for addr := range side.Neighbors {
		if !slices.Contains(a.Addresses, addr) {
			return false
		}
	}
	return !slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return owners[addr] != "" && owners[addr] != a.HostInterface })
}
