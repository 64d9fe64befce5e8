package plugin

import (
	"net"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/kithnet/kith/cni"
)

// The names of the first WireGuard device and of the nftables table, which are the same in every release.
const (
	meshDeviceName  = "kith0"
	policyTableName = "kith"
)

// networkSetUpSinceBoot reports whether an agent has made this node usable since it booted: a pod is attached, or both
// the mesh and the policy table are configured. It inspects kernel state instead of a marker file, because kernel state
// is reset by a reboot.
func networkSetUpSinceBoot() bool {
	interfaces, err := net.Interfaces()
	if err != nil {
		return false
	}
	if slices.ContainsFunc(interfaces, func(i net.Interface) bool { return strings.HasPrefix(i.Name, cni.HostVethPrefix) }) {
		return true
	}
	return slices.ContainsFunc(interfaces, hasMeshAddress) && hasPolicyTable()
}

func hasMeshAddress(i net.Interface) bool {
	if i.Name != meshDeviceName {
		return false
	}
	addresses, err := i.Addrs()
	return err == nil && slices.ContainsFunc(addresses, func(a net.Addr) bool {
		prefix, ok := a.(*net.IPNet)
		return ok && prefix.IP.IsGlobalUnicast()
	})
}

func hasPolicyTable() bool {
	_, err := new(nftables.Conn).ListTableOfFamily(policyTableName, nftables.TableFamilyINet)
	return err == nil
}
