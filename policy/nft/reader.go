package nft

import (
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Reader queries individual chains and set elements of the table without owning it. Only one goroutine may use it at a
// time.
type Reader struct {
	socket *socket
	table  string
}

// OpenReader opens a netlink socket for reading the table.
func OpenReader(opts ...Option) (*Reader, error) {
	o := mergeOptions(opts)
	s, err := dial(o.NamespaceFD)
	if err != nil {
		return nil, err
	}
	return &Reader{s, o.table}, nil
}

// Close closes the netlink socket.
func (r *Reader) Close() error { return r.socket.conn.Close() }

// WithView calls fn with a View of the table. If a transaction was committed meanwhile, it calls fn again, so that the
// last call sees one consistent version of the table. A missing or dormant table appears to have no chains.
func (r *Reader) WithView(fn func(*View) error) error {
	const maxAttempts = 50
	for range maxAttempts {
		before, err := r.generation()
		if err != nil {
			return err
		}
		v, err := r.newView()
		if err == nil {
			err = fn(v)
		}
		after, gerr := r.generation()
		// An interrupted dump ends the loop, because socket.dump has already retried it.
		if before == after || gerr != nil || errors.Is(err, errDumpInterrupted) {
			return errors.Join(err, gerr)
		}
	}
	return errDumpInterrupted
}

// Exists reports whether the kernel has the table.
func (r *Reader) Exists() (bool, error) {
	tables, err := r.socket.request(unix.NFT_MSG_GETTABLE, 0, stringAttribute(unix.NFTA_TABLE_NAME, r.table))
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return false, fmt.Errorf("inspect table %s: %w", r.table, err)
	}
	return len(tables) > 0, nil
}

// generation returns the nftables generation ID, which every commit in the namespace increments.
func (r *Reader) generation() (uint32, error) {
	out, err := r.socket.request(unix.NFT_MSG_GETGEN, 0)
	if err != nil || len(out) == 0 {
		return 0, fmt.Errorf("read generation of nftables: %w", err)
	}
	if out[0].Has(unix.NFTA_GEN_ID) {
		return out[0].Uint32(unix.NFTA_GEN_ID), nil
	}
	return 0, errors.New("read generation of nftables: the response has no generation ID")
}

// View gives access to the table during Reader.WithView. It holds the base chains and the set specs, and fetches rules
// and elements on demand, so its cost does not grow with the size of the sets.
type View struct {
	socket     *socket
	table      string
	baseChains []ruleset.ChainSpec
	sets       map[string]ruleset.SetSpec
}

func (r *Reader) newView() (*View, error) {
	v := &View{socket: r.socket, table: r.table, sets: map[string]ruleset.SetSpec{}}
	tables, err := r.socket.request(unix.NFT_MSG_GETTABLE, 0, stringAttribute(unix.NFTA_TABLE_NAME, v.table))
	if errors.Is(err, unix.ENOENT) || err == nil && len(tables) == 0 {
		return v, nil
	}
	if err != nil {
		return nil, fmt.Errorf("inspect table %s: %w", v.table, err)
	}
	if tables[0].Uint32(unix.NFTA_TABLE_FLAGS)&tableFlagDormant != 0 {
		return v, nil
	}
	chains, err := r.socket.dump(unix.NFT_MSG_GETCHAIN, stringAttribute(unix.NFTA_CHAIN_TABLE, v.table))
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}
	for _, b := range chains {
		if table, c := parseChain(b); table == v.table && c.Hook != nil {
			v.baseChains = append(v.baseChains, c)
		}
	}
	sets, err := r.socket.dump(unix.NFT_MSG_GETSET, stringAttribute(unix.NFTA_SET_TABLE, v.table))
	if err != nil {
		return nil, fmt.Errorf("list sets: %w", err)
	}
	for _, b := range sets {
		if s := parseSet(b); s.table == v.table && !s.anonymous {
			v.sets[s.spec.Name] = s.spec
		}
	}
	return v, nil
}

// BaseChains returns the base chains, which are those attached to a netfilter hook.
func (v *View) BaseChains() []ruleset.ChainSpec {
	return append([]ruleset.ChainSpec(nil), v.baseChains...)
}

// Rules returns the rules of a chain. A rule that package ruleset cannot express is an error, because its effect is
// unknown.
func (v *View) Rules(chain string) ([]ruleset.Rule, error) {
	rules, err := v.socket.dump(unix.NFT_MSG_GETRULE, stringAttribute(unix.NFTA_RULE_TABLE, v.table), stringAttribute(unix.NFTA_RULE_CHAIN, chain))
	if err != nil {
		return nil, fmt.Errorf("list rules of chain %s: %w", chain, err)
	}
	var out []ruleset.Rule
	for _, b := range rules {
		name, rule := parseRule(b, v.sets)
		if name != chain {
			continue
		}
		if len(rule.Exprs) == 0 && rule.Comment == foreignRuleComment {
			return nil, fmt.Errorf("rule %d of chain %s was not written by this version of Kith", len(out), chain)
		}
		out = append(out, rule)
	}
	return out, nil
}

// Set returns the spec of a set, or false if the set is missing or has a type that package ruleset cannot express.
func (v *View) Set(name string) (ruleset.SetSpec, bool) {
	s, ok := v.sets[name]
	return s, ok && len(s.Key) > 0
}

// Lookup looks a key up in the kernel's set, and returns its value and whether it was found.
func (v *View) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	value, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NFTA_DATA_VALUE, Data: []byte(convertKeyByteOrder(set, key))}})
	for _, typ := range []uint16{unix.NFTA_SET_ELEM_KEY, unix.NFTA_LIST_ELEM} {
		if err == nil {
			value, err = netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NLA_F_NESTED | typ, Data: value}})
		}
	}
	if err != nil {
		return ruleset.Value{}, false, err
	}
	found, err := v.socket.request(unix.NFT_MSG_GETSETELEM, 0, stringAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, v.table),
		stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set.Name), netlink.Attribute{Type: unix.NLA_F_NESTED | unix.NFTA_SET_ELEM_LIST_ELEMENTS, Data: value})
	if errors.Is(err, unix.ENOENT) {
		return ruleset.Value{}, false, nil
	}
	if err != nil {
		return ruleset.Value{}, false, fmt.Errorf("look up in set %s: %w", set.Name, err)
	}
	for _, b := range found {
		for _, e := range parseElements(set, b) {
			return e.value, !e.isIntervalEnd, nil
		}
	}
	return ruleset.Value{}, false, nil
}

// IsFull always returns false. Whether a dynamic set is full changes no verdict, and counting its elements would be
// expensive.
func (v *View) IsFull(string) bool { return false }
