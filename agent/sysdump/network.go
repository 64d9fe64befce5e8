package sysdump

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// writeLinks writes each interface with its IPs and its traffic and drop counters.
func writeLinks(_ context.Context, w io.Writer) error {
	all, err := nldump.Links()
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	addresses, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	for _, l := range all {
		a := l.Attrs()
		var linkAddresses []string
		for _, address := range addresses {
			if address.LinkIndex == a.Index {
				linkAddresses = append(linkAddresses, address.IPNet.String())
			}
		}
		fmt.Fprintf(w, "%d %s: %s, %s, mtu %d, %s, flags %s, master %d, parent %d, other namespace %d\n", a.Index, a.Name, l.Type(), a.OperState, a.MTU,
			cmp.Or(a.HardwareAddr.String(), "no hardware address"), a.Flags, a.MasterIndex, a.ParentIndex, a.NetNsID)
		if len(linkAddresses) > 0 {
			fmt.Fprintf(w, "    addresses %s\n", strings.Join(linkAddresses, ", "))
		}
		if s := a.Statistics; s != nil {
			fmt.Fprintf(w, "    received %d packets, %d bytes, %d dropped, %d errors; sent %d packets, %d bytes, %d dropped, %d errors\n",
				s.RxPackets, s.RxBytes, s.RxDropped, s.RxErrors, s.TxPackets, s.TxBytes, s.TxDropped, s.TxErrors)
		}
	}
	return nil
}

// writeRoutes writes the policy routing rules and the routes of all tables.
func writeRoutes(_ context.Context, w io.Writer) error {
	names := map[int]string{}
	all, err := nldump.Links()
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	for _, l := range all {
		names[l.Attrs().Index] = l.Attrs().Name
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, err := nldump.Rules(family)
		if err != nil {
			return fmt.Errorf("list rules: %w", err)
		}
		for _, r := range rules {
			fmt.Fprintf(w, "%s\n", r)
		}
		found, err := nldump.RoutesOfAllTables(family)
		if err != nil {
			return fmt.Errorf("list routes: %w", err)
		}
		slices.SortStableFunc(found, func(a, b netlink.Route) int { return cmp.Compare(a.Table, b.Table) })
		for _, r := range found {
			fmt.Fprintf(w, "table %d: %s\n", r.Table, routeText(r, names))
		}
	}
	return nil
}

func routeText(r netlink.Route, names map[int]string) string {
	to := "default"
	if r.Dst != nil {
		to = r.Dst.String()
	}
	text := []string{to}
	add := func(word, value string) {
		if value != "" {
			text = append(text, word, value)
		}
	}
	number := func(n int) string {
		if n == 0 {
			return ""
		}
		return fmt.Sprint(n)
	}
	if r.Type != unix.RTN_UNICAST {
		add("type", fmt.Sprint(r.Type))
	}
	add("via", addressText(r.Gw))
	add("dev", names[r.LinkIndex])
	for _, hop := range r.MultiPath {
		add("or via", addressText(hop.Gw)+" dev "+names[hop.LinkIndex])
	}
	add("src", addressText(r.Src))
	add("metric", number(r.Priority))
	add("mtu", number(r.MTU))
	add("protocol", r.Protocol.String())
	return strings.Join(text, " ")
}

func addressText(ip net.IP) string {
	if len(ip) == 0 {
		return ""
	}
	return ip.String()
}

// writeNeighbors writes the number of neighbor entries, and then each entry.
func writeNeighbors(_ context.Context, w io.Writer) error {
	all, err := nldump.Neighbors(0, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list neighbours: %w", err)
	}
	fmt.Fprintf(w, "%d neighbours\n", len(all))
	for _, n := range all {
		fmt.Fprintf(w, "%s at %s, interface %d, state %#x, flags %#x\n", n.IP, n.HardwareAddr, n.LinkIndex, n.State, n.Flags)
	}
	return nil
}
