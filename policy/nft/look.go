package nft

import (
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Reader looks single things up in the table, beside its owner. One goroutine may use it at a time.
type Reader struct{ socket *socket }

// OpenReader connects to the kernel.
func OpenReader(opts ...Option) (*Reader, error) {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	s, err := dial(o.namespace)
	if err != nil {
		return nil, err
	}
	return &Reader{s}, nil
}

// Close ends the connection.
func (r *Reader) Close() error { return r.socket.conn.Close() }

// Look gives the table to a function, and again if it was changed meanwhile: what the function found in the end is of one
// generation. A table that is not there, or switched off, has no chains.
func (r *Reader) Look(look func(*View) error) error {
	for range attempts {
		before, err := r.generation()
		if err != nil {
			return err
		}
		v, err := r.view()
		if err == nil {
			err = look(v)
		}
		after, gerr := r.generation()
		if before == after || gerr != nil {
			return errors.Join(err, gerr)
		}
	}
	return errInterrupted
}

// generation is the number of the last transaction in the namespace.
func (r *Reader) generation() (uint32, error) {
	out, err := r.socket.list(unix.NFT_MSG_GETGEN, 0)
	if err != nil || len(out) == 0 {
		return 0, fmt.Errorf("read generation of nftables: %w", err)
	}
	for _, a := range attributes(out[0]) {
		if a.typ == unix.NFTA_GEN_ID {
			return number(a.data), nil
		}
	}
	return 0, errors.New("read generation of nftables: the response has no generation ID")
}

// View is the table as it is looked at: chains and sets by name are known, and rules and elements are asked for one by one. So
// what a look costs does not grow with what the sets hold.
type View struct {
	socket *socket
	bases  []ruleset.ChainSpec
	sets   map[string]ruleset.SetSpec
}

func (r *Reader) view() (*View, error) {
	v := &View{socket: r.socket, sets: map[string]ruleset.SetSpec{}}
	tables, err := r.socket.list(unix.NFT_MSG_GETTABLE, 0, named(unix.NFTA_TABLE_NAME, ruleset.Table))
	if errors.Is(err, unix.ENOENT) || err == nil && len(tables) == 0 {
		return v, nil
	}
	if err != nil {
		return nil, fmt.Errorf("inspect table %s: %w", ruleset.Table, err)
	}
	for _, a := range attributes(tables[0]) {
		if a.typ == unix.NFTA_TABLE_FLAGS && number(a.data)&flagDormant != 0 {
			return v, nil
		}
	}
	chains, err := r.socket.dump(unix.NFT_MSG_GETCHAIN, named(unix.NFTA_CHAIN_TABLE, ruleset.Table))
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}
	for _, b := range chains {
		if table, c := parseChain(b); table == ruleset.Table && c.Hook != nil {
			v.bases = append(v.bases, c)
		}
	}
	sets, err := r.socket.dump(unix.NFT_MSG_GETSET, named(unix.NFTA_SET_TABLE, ruleset.Table))
	if err != nil {
		return nil, fmt.Errorf("list sets: %w", err)
	}
	for _, b := range sets {
		if s := parseSet(b); s.table == ruleset.Table && !s.anonymous {
			v.sets[s.spec.Name] = s.spec
		}
	}
	return v, nil
}

// Bases returns the chains in which the kernel begins.
func (v *View) Bases() []ruleset.ChainSpec { return append([]ruleset.ChainSpec(nil), v.bases...) }

// Rules returns the rules of a chain. One that the language cannot say is an error: nobody here knows what it does.
func (v *View) Rules(chain string) ([]ruleset.Rule, error) {
	rules, err := v.socket.dump(unix.NFT_MSG_GETRULE, named(unix.NFTA_RULE_TABLE, ruleset.Table), named(unix.NFTA_RULE_CHAIN, chain))
	if err != nil {
		return nil, fmt.Errorf("list rules of chain %s: %w", chain, err)
	}
	var out []ruleset.Rule
	for _, b := range rules {
		name, rule := parseRule(b, v.sets)
		if name != chain {
			continue
		}
		if len(rule.Exprs) == 0 && rule.Comment == foreign {
			return nil, fmt.Errorf("rule %d of chain %s was not written by this version of Kith", len(out), chain)
		}
		out = append(out, rule)
	}
	return out, nil
}

// Set returns what a set is like.
func (v *View) Set(name string) (ruleset.SetSpec, bool) {
	s, ok := v.sets[name]
	return s, ok && len(s.Key) > 0
}

// Find has the kernel look a key up.
func (v *View) Find(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	value, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NFTA_DATA_VALUE, Data: []byte(kernelKey(set, key))}})
	for _, typ := range []uint16{unix.NFTA_SET_ELEM_KEY, unix.NFTA_LIST_ELEM} {
		if err == nil {
			value, err = netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NLA_F_NESTED | typ, Data: value}})
		}
	}
	if err != nil {
		return ruleset.Value{}, false, err
	}
	found, err := v.socket.list(unix.NFT_MSG_GETSETELEM, 0, named(unix.NFTA_SET_ELEM_LIST_TABLE, ruleset.Table),
		named(unix.NFTA_SET_ELEM_LIST_SET, set.Name), netlink.Attribute{Type: unix.NLA_F_NESTED | unix.NFTA_SET_ELEM_LIST_ELEMENTS, Data: value})
	if errors.Is(err, unix.ENOENT) {
		return ruleset.Value{}, false, nil
	}
	if err != nil {
		return ruleset.Value{}, false, fmt.Errorf("look up in set %s: %w", set.Name, err)
	}
	for _, b := range found {
		for _, e := range parseElements(set, b) {
			return e.value, !e.end, nil
		}
	}
	return ruleset.Value{}, false, nil
}

// Full returns false: whether a set that learns has room changes no verdict, and to count its elements would cost.
func (v *View) Full(string) bool { return false }
