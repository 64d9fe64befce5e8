package wireguard

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/overlay"
)

// ReserveSourcePorts adds the unprivileged ports to the sysctl ip_local_reserved_ports, which covers all protocols and
// both IP families. A connection would bypass the tunnel if the kernel chose an exempt port as its source port. The
// ports are reserved even outside ip_local_port_range, because the kernel sends no event when that range changes.
func (d *Device) ReserveSourcePorts(ports []overlay.Port) error {
	const name, firstUnprivileged = "ipv4/ip_local_reserved_ports", 1024
	list, err := d.sysctls.get(name)
	if err != nil {
		return fmt.Errorf("read the reserved ports: %w", err)
	}
	ranges := strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
	for _, p := range ports {
		if p.Number >= firstUnprivileged && !slices.ContainsFunc(ranges, func(r string) bool { return rangeContains(r, p.Number) }) {
			ranges = append(ranges, strconv.Itoa(int(p.Number)))
		}
	}
	return d.sysctls.set(name, strings.Join(ranges, ","))
}

// rangeContains reports whether a port, or a range such as "30000-32767", contains port.
func rangeContains(portRange string, port uint16) bool {
	first, last, isRange := strings.Cut(portRange, "-")
	if !isRange {
		last = first
	}
	from, _ := strconv.Atoi(first) // the kernel has formatted both numbers
	to, _ := strconv.Atoi(last)
	return from <= int(port) && int(port) <= to
}
