package host

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/nft"
)

// factsPage runs nodetask.GatherFacts. ports returns the ports that an agent with a given configuration uses.
func (t *taskRunner) factsPage(ports func(config.Config) cni.ReservedPorts) (nodetask.Facts, error) {
	installed, err := config.Parse("kith.yaml", []byte(t.InstalledConfig))
	if err != nil {
		installed = t.cfg // the installed configuration is invalid or of a newer version, so assume unchanged ports
	}
	f, err := t.gatherFacts(ports(t.cfg), ports(installed))
	if err != nil {
		return f, err
	}
	if len(t.PodCIDRs) > 0 {
		f.Routes = slices.DeleteFunc(f.Routes, func(r nodetask.Route) bool { return !slices.ContainsFunc(t.PodCIDRs, r.To.Overlaps) })
	}
	return f.Page(t.RoutesAfter)
}

// gatherFacts inspects the node's kernel features, network, ports and CNI setup.
func (t *taskRunner) gatherFacts(wantedPorts, installedPorts cni.ReservedPorts) (nodetask.Facts, error) {
	var f nodetask.Facts
	t.inspectKernel(&f)
	if err := t.inspectNetwork(&f); err != nil {
		return f, err
	}
	f.PodsToNodesProblems = t.podsToNodesProblems()
	processes := t.commandLines()
	f.Runtime, f.KubeProxy = t.detectRuntime(processes), runsKubeProxy(processes)
	f.CNIConfigs, f.ShadowingConfigs = t.cniConfigs()
	f.KithConfig = len(listMatching(t.hostPath(t.cfg.CNI.ConfDir), conflist.FileName)) > 0
	f.ListeningPorts, f.BusyPorts = t.checkPorts(wantedPorts, installedPorts)
	return f, nil
}

func (t *taskRunner) inspectKernel(f *nodetask.Facts) {
	table, err := nft.Open() // Open tests the required nftables features, in transactions that are rolled back
	if f.NftablesError = errorText(err); err == nil {
		_ = table.Close()
		for _, err := range []error{nft.CheckRateLimits(), nft.CheckLogging(), nft.CheckTCPReset()} {
			if err != nil && !slices.Contains(f.OptionalErrors, err.Error()) {
				f.OptionalErrors = append(f.OptionalErrors, err.Error())
			}
		}
	}
	f.KubeRouterChains, err = hasKubeRouterChains()
	f.KubeRouterError = errorText(err)
	mode, err := wireguard.DetectMode()
	f.KernelWireGuard, f.WireGuardError = mode == wireguard.Kernel, errorText(err)
	tun, err := os.OpenFile(t.hostPath("/dev/net/tun"), os.O_RDWR, 0)
	if f.TUNError = errorText(err); err == nil {
		_ = tun.Close()
	}
	disabled, err := readLimitedFile(t.hostPath("/proc/sys/net/ipv6/conf/all/disable_ipv6"))
	f.IPv6 = err == nil && strings.TrimSpace(string(disabled)) == "0"
}

func (t *taskRunner) inspectNetwork(f *nodetask.Facts) error {
	interfaces, err := net.Interfaces()
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	names := map[int]string{}
	subnets := map[netip.Prefix]bool{}
	var localAddrs []overlay.InterfaceAddr
	for _, i := range interfaces {
		names[i.Index] = i.Name
		if isKithLink(i.Name) {
			continue
		}
		f.IPVS = f.IPVS || i.Name == "kube-ipvs0"
		addresses, _ := i.Addrs() // the interface may have been deleted meanwhile
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				subnets[p.Masked()] = true
				localAddrs = append(localAddrs, overlay.InterfaceAddr{Interface: i.Name, Addr: p.Addr()})
				if strings.HasPrefix(i.Name, "tailscale") && p.Addr().Is4() {
					f.TailscaleIPs = append(f.TailscaleIPs, p.Addr())
				}
			}
		}
	}
	if f.Underlay, err = t.selectUnderlayAddr(localAddrs); err == nil {
		f.MTU, err = wireguard.UnderlayMTU(f.Underlay)
	}
	f.UnderlayError = errorText(err)
	f.ReversePathConflict4, f.ReversePathConflict6 = t.reversePathConflict(overlay.IPv4, localAddrs), t.reversePathConflict(overlay.IPv6, localAddrs)
	routes, err := nldump.Routes(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		if to := routeDestination(r); to.Bits() > 0 && r.Protocol != kithRouteProtocol && !isKithLink(names[r.LinkIndex]) {
			f.Routes = append(f.Routes, nodetask.Route{To: to, Interface: names[r.LinkIndex], Connected: subnets[to]})
		}
	}
	f.RemoteHosts, err = t.remoteHosts(names)
	return err
}

// reversePathConflict names a rule of another firewall that would break node encryption in an IP family, or returns "".
// An unreadable firewall counts as none, because inspectKernel reports it.
func (t *taskRunner) reversePathConflict(family overlay.Family, localAddrs []overlay.InterfaceAddr) string {
	own := slices.Clone(t.InternalIPs)
	for _, p := range localAddrs {
		own = append(own, p.Addr)
	}
	i := slices.IndexFunc(own, func(a netip.Addr) bool { return a.IsGlobalUnicast() && overlay.FamilyOf(a) == family })
	if i < 0 {
		return ""
	}
	checks, _ := netwalk.ReversePathSample{Source: own[i].Next(), Destination: own[i]}.FindChecks()
	if len(checks.Conflicts) > 0 {
		return checks.Conflicts[0]
	}
	return ""
}

// selectUnderlayAddr selects the underlay address in the same order as the agent: from the configuration, else the
// Node's InternalIP, else the source address of the route to the API server.
func (t *taskRunner) selectUnderlayAddr(localAddrs []overlay.InterfaceAddr) (netip.Addr, error) {
	u := t.cfg.Underlay
	choice := overlay.UnderlaySelector{Family: overlay.Auto, Interface: u.Interface, CIDRs: u.CIDRs, Reaches: u.Reaches}
	switch u.Family {
	case config.FamilyIPv4:
		choice.Family = overlay.FamilyOf(netip.IPv4Unspecified())
	case config.FamilyIPv6:
		choice.Family = overlay.FamilyOf(netip.IPv6Unspecified())
	}
	if u.Interface == "" && len(u.CIDRs) == 0 && u.Reaches == "" && len(t.InternalIPs) == 0 {
		choice.Reaches = config.ReachesAPIServer
	}
	targets := t.APIServers
	if addr, err := netip.ParseAddr(choice.Reaches); err == nil {
		targets = []netip.Addr{addr}
	}
	if choice.Reaches != "" {
		choice.Sources, choice.RouteErr = overlay.SourceAddresses(targets, new(wireguard.Interfaces).SourceTo)
	}
	return choice.Select(localAddrs, t.InternalIPs)
}

// commandLines returns the command lines of the node's processes.
func (t *taskRunner) commandLines() (all [][]string) {
	for _, dir := range listMatching(t.hostPath("/proc"), "[0-9]*") {
		if line, err := readLimitedFile(filepath.Join(dir, "cmdline")); err == nil && len(line) > 0 {
			all = append(all, strings.Split(strings.TrimRight(string(line), "\x00"), "\x00"))
		}
	}
	return all
}

// runsKubeProxy reports whether kube-proxy runs on the node. If it is built into another program, as in k3s, it is
// detected by its metrics or health port.
func runsKubeProxy(processes [][]string) bool {
	if slices.ContainsFunc(processes, func(args []string) bool { return filepath.Base(args[0]) == "kube-proxy" }) {
		return true
	}
	return slices.ContainsFunc([]string{"127.0.0.1:10249", "127.0.0.1:10256"}, func(address string) bool {
		conn, err := net.DialTimeout("tcp", address, time.Second)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
}

// cniConfigs returns the CNI configuration files of other plugins. shadowing lists the files that sort before Kith's
// and so take precedence. Files that delegate to Kith, as Multus's may, are omitted.
func (t *taskRunner) cniConfigs() (all, shadowing []string) {
	for _, path := range listMatching(t.hostPath(t.cfg.CNI.ConfDir), "*") {
		name := filepath.Base(path)
		if name == conflist.FileName || !slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(name)) {
			continue
		}
		data, _ := readLimitedFile(path) // ignore the error: an unreadable file can still shadow Kith's configuration
		var conf struct{ Type string }
		if _ = json.Unmarshal(data, &conf); conf.Type == "loopback" && name > conflist.FileName || strings.Contains(string(data), "kith") {
			continue
		}
		all = append(all, name)
		if name < conflist.FileName {
			shadowing = append(shadowing, name)
		}
	}
	return all, shadowing
}
