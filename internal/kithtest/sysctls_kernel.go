//go:build kernel

package kithtest

import (
	"fmt"
	"os"
)

// ResetInheritedSysctls restores the kernel's defaults in the calling thread's network namespace, which must be new.
// A namespace inherits the host's IPv4 interface settings (devinet_init_net in net/ipv4/devinet.c), and distributions,
// Docker and VPNs change those.
func ResetInheritedSysctls() error {
	for scope, sourceRoute := range map[string]string{"all": "0", "default": "1"} {
		// forwarding comes first, because changing it also changes accept_redirects.
		for _, setting := range [][2]string{
			{"forwarding", "0"}, {"rp_filter", "0"}, {"src_valid_mark", "0"}, {"route_localnet", "0"}, {"promote_secondaries", "0"},
			{"arp_ignore", "0"}, {"arp_announce", "0"}, {"accept_redirects", "1"}, {"send_redirects", "1"}, {"accept_source_route", sourceRoute},
		} {
			if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+scope+"/"+setting[0], []byte(setting[1]), 0); err != nil {
				return fmt.Errorf("reset the sysctls of a new network namespace: %w", err)
			}
		}
	}
	return nil
}
