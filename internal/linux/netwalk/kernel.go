package netwalk

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// kernelReader reads the routes and nftables rules of one network namespace for one address family. It caches what it
// reads, so that all simulation runs for a connection see the same state.
type kernelReader struct {
	family                   uint8 // AF_INET or AF_INET6, which equal NFPROTO_IPV4 and NFPROTO_IPV6
	netfilterConn, routeConn *netlink.Conn
	evaluatesSamples         bool // the reader belongs to Firewalls

	chainsByHook  map[uint32][]baseChain // base chains by hook, sorted by priority
	legacyChains  map[nftObject]*legacyChain
	rulesByChain  cache[nftObject, []Rule]
	keySizeBySet  cache[nftObject, uint32]
	elementsBySet cache[nftObject, []nfnetlink.Attributes]
	setElements   cache[elementKey, nfnetlink.Attributes]
	routes        cache[routeQuery, route]
}

// openNftablesReader returns a kernelReader that knows nothing of iptables-legacy.
func openNftablesReader(namespace int, familyAddr netip.Addr) (k *kernelReader, err error) {
	k = &kernelReader{family: familyOf(familyAddr)}
	if k.routeConn, err = netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{NetNS: namespace}); err != nil {
		return nil, fmt.Errorf("open routing socket: %w", err)
	}
	if k.netfilterConn, err = netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: namespace}); err != nil {
		_ = k.routeConn.Close()
		return nil, fmt.Errorf("open netfilter socket: %w", err)
	}
	if err := k.readBaseChains(); err != nil {
		k.close()
		return nil, fmt.Errorf("list nftables chains: %w", err)
	}
	return k, nil
}

func familyOf(a netip.Addr) uint8 {
	if a.Is6() {
		return unix.AF_INET6
	}
	return unix.AF_INET
}

func (k *kernelReader) close() {
	_ = k.netfilterConn.Close()
	_ = k.routeConn.Close()
}

// cache retains the results of successful reads.
type cache[K comparable, V any] map[K]V

func (c *cache[K, V]) get(key K, read func(K) (V, error)) (V, error) {
	if v, ok := (*c)[key]; ok {
		return v, nil
	}
	v, err := read(key)
	if err != nil {
		return v, err
	}
	if *c == nil {
		*c = cache[K, V]{}
	}
	(*c)[key] = v
	return v, nil
}

// cStruct is a C structure in native byte order. Fields beyond its end read as zero.
type cStruct []byte

func (s cStruct) field(offset, size int) []byte { return zeroPadded(s[min(offset, len(s)):], size) }
func (s cStruct) u8(offset int) uint8           { return s.field(offset, 1)[0] }
func (s cStruct) u16(offset int) uint16         { return binary.NativeEndian.Uint16(s.field(offset, 2)) }
func (s cStruct) u32(offset int) uint32         { return binary.NativeEndian.Uint32(s.field(offset, 4)) }
