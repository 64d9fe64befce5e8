package netwalk

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Numbers for the per-device (netdev) hooks, which continue after the five IP hooks so that one map can hold all hooks.
const (
	hookIngress = 5 // NF_INET_INGRESS
	hookEgress  = 6
)

// Constants of nf_tables.h that x/sys lacks.
const (
	attrHookDevices  = 4
	elemFlagCatchAll = 2
)

// nftObject names an nftables chain or set.
type nftObject struct {
	family      uint8
	table, name string
}

func (o nftObject) inSameTable(name string) nftObject { return nftObject{o.family, o.table, name} }

// String returns the object's name in nft syntax: family, table and name.
func (o nftObject) String() string { return o.familyName() + " " + o.table + " " + o.name }

func (o nftObject) familyName() string {
	return map[uint8]string{unix.NFPROTO_INET: "inet", unix.NFPROTO_IPV4: "ip", unix.NFPROTO_IPV6: "ip6", unix.NFPROTO_NETDEV: "netdev"}[o.family]
}

func (o nftObject) describeChain() string {
	if table, isLegacy := strings.CutPrefix(o.table, legacyTablePrefix); isLegacy {
		return fmt.Sprintf("%stables-legacy chain %s in table %s", o.familyName(), o.name, table)
	}
	return "nftables chain " + o.String()
}

type baseChain struct {
	nftObject
	hook              uint32
	priority          int32
	isNAT, policyDrop bool
	devices           []string
}

func (c baseChain) comparePriority(priority int32) int { return cmp.Compare(c.priority, priority) }

// appliesTo reports whether a packet at the chain's hook enters the chain. A per-device chain sees only its own
// devices.
func (c baseChain) appliesTo(p packet) bool {
	switch c.hook {
	case hookIngress:
		return slices.Contains(c.devices, p.in.name)
	case hookEgress:
		return slices.Contains(c.devices, p.out.name)
	}
	return true
}

func (c baseChain) runsBeforeConntrack() bool {
	if c.hook == unix.NF_INET_PRE_ROUTING || c.hook == unix.NF_INET_LOCAL_OUT {
		return c.priority < priorityConntrack
	}
	return c.hook == hookIngress
}

// readBaseChains reads the base chains of all active tables. It skips Kith's own tables, except for kith_hostports
// and the chains that mark packets for reverse path checks or reserve ports.
func (k *kernelReader) readBaseChains() error {
	tables, err := nfnetlink.NftablesRequest(k.netfilterConn, unix.NFT_MSG_GETTABLE, netlink.Dump, unix.NFPROTO_UNSPEC, func(*netlink.AttributeEncoder) {})
	if err != nil {
		return err
	}
	k.chainsByHook = map[uint32][]baseChain{}
	var byFamily cache[uint8, []baseChain]
	for _, m := range tables {
		family, table := m.Header[0], m.Text(unix.NFTA_TABLE_NAME)
		applies := family == k.family || family == unix.NFPROTO_INET || family == unix.NFPROTO_NETDEV
		if !applies || m.Uint32(unix.NFTA_TABLE_FLAGS)&unix.NFT_TABLE_F_DORMANT != 0 {
			continue
		}
		chains, err := byFamily.get(family, k.listBaseChains)
		if err != nil {
			return err
		}
		hasKithName := table == "kith" || strings.HasPrefix(table, "kith_")
		ours := family == unix.NFPROTO_INET && hasKithName && table != "kith_hostports"
		for _, c := range chains {
			wanted := !ours || c.setsReversePathMark() || c.reservesPorts()
			if c.table == table && wanted {
				k.addBaseChain(c)
			}
		}
	}
	return nil
}

// listBaseChains lists one table family. That is slow, because the kernel also sends kube-proxy's chain for each
// endpoint.
func (k *kernelReader) listBaseChains(family uint8) (chains []baseChain, err error) {
	messages, err := nfnetlink.NftablesRequest(k.netfilterConn, unix.NFT_MSG_GETCHAIN, netlink.Dump, family, func(*netlink.AttributeEncoder) {})
	for _, m := range messages {
		if m.Has(unix.NFTA_CHAIN_HOOK) {
			chains = append(chains, parseBaseChain(family, m.Attributes))
		}
	}
	return chains, err
}

// addBaseChain inserts a chain before older chains of equal priority, which is the kernel's order.
func (k *kernelReader) addBaseChain(c baseChain) {
	at, _ := slices.BinarySearchFunc(k.chainsByHook[c.hook], c.priority, baseChain.comparePriority)
	k.chainsByHook[c.hook] = slices.Insert(k.chainsByHook[c.hook], at, c)
}

// reservesPorts reports whether o is one of Kith's chains that keep other tables' DNAT off its node-to-node ports.
func (o nftObject) reservesPorts() bool {
	return o.family == unix.NFPROTO_INET && o.table == "kith" && (o.name == "reserved_prerouting" || o.name == "reserved_output")
}

func parseBaseChain(family uint8, a nfnetlink.Attributes) baseChain {
	hook := a.Nested(unix.NFTA_CHAIN_HOOK)
	c := baseChain{
		nftObject: nftObject{family, a.Text(unix.NFTA_CHAIN_TABLE), a.Text(unix.NFTA_CHAIN_NAME)},
		isNAT:     a.Text(unix.NFTA_CHAIN_TYPE) == "nat", policyDrop: a.Uint32(unix.NFTA_CHAIN_POLICY) == verdictDrop,
		hook: hook.Uint32(unix.NFTA_HOOK_HOOKNUM), priority: int32(hook.Uint32(unix.NFTA_HOOK_PRIORITY)),
	}
	if c.family == unix.NFPROTO_NETDEV {
		c.hook += hookIngress
	}
	for device := range hook.Nested(attrHookDevices).All() {
		c.devices = append(c.devices, unix.ByteSliceToString(device.Value))
	}
	return c
}

func (k *kernelReader) readRules(chain nftObject) ([]Rule, error) {
	if c, isLegacy := k.legacyChains[chain]; isLegacy {
		return c.rules(chain), nil
	}
	raw, err := nfnetlink.ReadRules(k.netfilterConn, chain.family, chain.table, chain.name)
	if err != nil {
		return nil, fmt.Errorf("list nftables chain %s: %w", chain, err)
	}
	rules := make([]Rule, len(raw))
	for i, r := range raw {
		rules[i] = Rule{r, chain}
	}
	return rules, nil
}

func (k *kernelReader) readKeySize(set nftObject) (uint32, error) {
	messages, err := nfnetlink.NftablesRequest(k.netfilterConn, unix.NFT_MSG_GETSET, 0, set.family, func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_SET_TABLE, set.table)
		e.String(unix.NFTA_SET_NAME, set.name)
	})
	if err != nil {
		return 0, fmt.Errorf("read nftables set %s: %w", set, err)
	}
	return messages[0].Uint32(unix.NFTA_SET_KEY_LEN), nil
}

type elementKey struct {
	set nftObject
	key string
}

// readElement asks the kernel to look up a key, which works for sets of any size and type. It returns nil if no element
// matches.
func (k *kernelReader) readElement(at elementKey) (nfnetlink.Attributes, error) {
	element, err := k.getElement(at.set, func(e *netlink.AttributeEncoder) error {
		e.Nested(unix.NFTA_SET_ELEM_KEY, func(e *netlink.AttributeEncoder) error {
			e.Bytes(unix.NFTA_DATA_VALUE, []byte(at.key))
			return nil
		})
		return nil
	})
	if errors.Is(err, unix.ENOENT) {
		element, err = k.getElement(at.set, func(e *netlink.AttributeEncoder) error {
			e.Bytes(unix.NFTA_SET_ELEM_FLAGS, bigEndian32(elemFlagCatchAll))
			return nil
		})
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINVAL) { // older kernels have no catch-all elements
			return nil, nil
		}
	}
	if err != nil {
		return nil, fmt.Errorf("search nftables set %s: %w", at.set, err)
	}
	return element, nil
}

func (k *kernelReader) getElement(set nftObject, element func(*netlink.AttributeEncoder) error) (nfnetlink.Attributes, error) {
	messages, err := nfnetlink.NftablesRequest(k.netfilterConn, unix.NFT_MSG_GETSETELEM, 0, set.family, func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_SET_ELEM_LIST_TABLE, set.table)
		e.String(unix.NFTA_SET_ELEM_LIST_SET, set.name)
		e.Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS, func(e *netlink.AttributeEncoder) error {
			e.Nested(unix.NFTA_LIST_ELEM, element)
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	return messages[0].Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS).Nested(unix.NFTA_LIST_ELEM), nil
}

func (k *kernelReader) readElements(set nftObject) (elements []nfnetlink.Attributes, err error) {
	messages, err := nfnetlink.NftablesRequest(k.netfilterConn, unix.NFT_MSG_GETSETELEM, netlink.Dump, set.family, func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_SET_ELEM_LIST_TABLE, set.table)
		e.String(unix.NFTA_SET_ELEM_LIST_SET, set.name)
	})
	for _, m := range messages {
		for element := range m.Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
			elements = append(elements, element.Value)
		}
	}
	return elements, err
}

func (f *Firewalls) elementsOf(set nftObject) []nfnetlink.Attributes {
	elements, err := f.kernel.elementsBySet.get(set, f.kernel.readElements)
	f.err = cmp.Or(f.err, err)
	return elements
}
