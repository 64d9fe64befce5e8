package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// ReadSetIPs returns the IPs in the named sets, whose keys must be single IP addresses. For a dynamic set, each IP maps
// to the time since a rule last refreshed its element. A set that does not exist is treated as empty.
func ReadSetIPs(sets []string, opts ...Option) (ages map[netip.Addr]time.Duration, err error) {
	o := mergeOptions(opts)
	s, err := dial(o.NamespaceFD)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.conn.Close()) }()
	ages = map[netip.Addr]time.Duration{}
	for _, set := range sets {
		messages, err := s.dump(unix.NFT_MSG_GETSETELEM, stringAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, o.table), stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set))
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("read set %s: %w", set, err)
		}
		for _, m := range messages {
			for element := range m.Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
				fields := nfnetlink.Attributes(element.Value)
				if addr, ok := netip.AddrFromSlice(fields.DataValue(unix.NFTA_SET_ELEM_KEY)); ok {
					ages[addr] = ruleset.DynamicSetTimeout - time.Duration(fields.Uint64(unix.NFTA_SET_ELEM_EXPIRATION))*time.Millisecond
				}
			}
		}
	}
	return ages, nil
}
