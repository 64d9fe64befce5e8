package netwalk

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// kernelReader reads the routes and nftables rules of one network namespace for one address family. It caches what it
// reads, so that repeated walks see the same state.
type kernelReader struct {
	family                   uint8 // AF_INET or AF_INET6, which equal NFPROTO_IPV4 and NFPROTO_IPV6
	netfilterConn, routeConn *netlink.Conn

	chainsByHook      map[uint32][]baseChain // base chains by hook, sorted by priority
	legacyTableByHook map[uint32]string      // by hook, the name of an iptables-legacy table that has rules there
	rulesByChain      cache[nftObject, []rule]
	keySizes          cache[nftObject, uint32]
	elements          cache[elementKey, attributes]
	routes            cache[routeQuery, route]
}

func openKernelReader(like netip.Addr) (k *kernelReader, err error) {
	k = &kernelReader{family: unix.AF_INET}
	if like.Is6() {
		k.family = unix.AF_INET6
	}
	if k.legacyTableByHook, err = legacyHooks(k.family); err != nil {
		return nil, fmt.Errorf("read iptables-legacy tables: %w", err)
	}
	if k.routeConn, err = netlink.Dial(unix.NETLINK_ROUTE, nil); err != nil {
		return nil, fmt.Errorf("open routing socket: %w", err)
	}
	if k.netfilterConn, err = netlink.Dial(unix.NETLINK_NETFILTER, nil); err != nil {
		_ = k.routeConn.Close()
		return nil, fmt.Errorf("open netfilter socket: %w", err)
	}
	if err := k.readBaseChains(); err != nil {
		k.close()
		return nil, fmt.Errorf("list nftables chains: %w", err)
	}
	return k, nil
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

// message is a netlink response: the fixed header of its subsystem, and attributes.
type message struct {
	header []byte
	attributes
}

// netlinkRequest sends a request and decodes the responses, whose fixed header must have the same size as the
// request's.
func netlinkRequest(conn *netlink.Conn, h netlink.Header, header []byte, encode func(*netlink.AttributeEncoder)) ([]message, error) {
	encoder := netlink.NewAttributeEncoder()
	encode(encoder)
	body, err := encoder.Encode()
	if err != nil {
		return nil, err
	}
	h.Flags |= netlink.Request
	responses, err := conn.Execute(netlink.Message{Header: h, Data: slices.Concat(header, body)})
	if err != nil {
		return nil, err
	}
	var all []message
	for _, r := range responses {
		if len(r.Data) >= len(header) {
			all = append(all, message{r.Data[:len(header)], decodeAttributes(r.Data[len(header):])})
		}
	}
	if len(all) == 0 && h.Flags&netlink.Dump == 0 {
		return nil, unix.ENODATA
	}
	return all, nil
}

// attributes are decoded netlink attributes. Missing ones read as zero.
type attributes []netlink.Attribute

func decodeAttributes(b []byte) attributes {
	all, _ := netlink.UnmarshalAttributes(b) // the kernel's messages are well-formed
	return all
}

func (a attributes) bytes(kind uint16) []byte {
	for _, one := range a {
		if one.Type&^(netlink.Nested|netlink.NetByteOrder) == kind {
			return one.Data
		}
	}
	return nil
}

func (a attributes) has(kind uint16) bool          { return a.bytes(kind) != nil }
func (a attributes) nested(kind uint16) attributes { return decodeAttributes(a.bytes(kind)) }
func (a attributes) text(kind uint16) string       { return unix.ByteSliceToString(a.bytes(kind)) }

// number reads an nftables integer attribute, which is big-endian.
func (a attributes) number(kind uint16) uint32 {
	return binary.BigEndian.Uint32(zeroPadded(a.bytes(kind), 4))
}

// dataValue reads an nftables constant (NFTA_DATA_VALUE) from a nested attribute.
func (a attributes) dataValue(kind uint16) []byte { return a.nested(kind).bytes(unix.NFTA_DATA_VALUE) }

// cStruct is a C structure in native byte order. Fields beyond its end read as zero.
type cStruct []byte

func (s cStruct) field(offset, size int) []byte { return zeroPadded(s[min(offset, len(s)):], size) }
func (s cStruct) u8(offset int) uint8           { return s.field(offset, 1)[0] }
func (s cStruct) u16(offset int) uint16         { return binary.NativeEndian.Uint16(s.field(offset, 2)) }
func (s cStruct) u32(offset int) uint32         { return binary.NativeEndian.Uint32(s.field(offset, 4)) }
