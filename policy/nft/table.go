package nft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// defaultBatchBytes is the size limit of one atomic netlink batch. It is enough for about 50,000 set elements with an
// IP each, or for the rules of 250 chains.
const defaultBatchBytes = 2 << 20

// Table is a table of one network namespace, by default inet kith. Only one goroutine may use it at a time, apart from
// the one that Watch starts.
type Table struct {
	conn          *nftables.Conn // only encodes messages; writeSocket sends them
	nftTable      *nftables.Table
	writeSocket   *socket // the socket that owns the table; the kernel accepts writes only from the owner
	readSocket    *socket
	eventSocket   *socket
	setWriter     *SetWriter
	maxBatchBytes int

	// mu guards conn and the fields below, which the background goroutine that deletes unused objects also accesses.
	mu sync.Mutex
	// planner is nil while the kernel's table is unknown: before the first Read, and after an error.
	planner        *transition.Planner
	cleanupRunning bool // the background goroutine that deletes unused objects is running
	// sharedDrain waits for the drain (RCU grace period) that the background goroutine started. It is nil if there has
	// been a write since then, which that drain does not cover.
	sharedDrain func() error
	// setSpecs holds the specs of the sets in the kernel, by name.
	setSpecs map[string]ruleset.SetSpec
	// mustReplace is set when the table is dormant, so the next Apply must delete and recreate it.
	mustReplace bool
}

// Option changes how a Table is opened. A zero field keeps the default, or the value of an earlier Option.
type Option struct {
	// NamespaceFD selects the network namespace that the file descriptor refers to, instead of the process's own.
	NamespaceFD int
	// MaxBatchBytes is the approximate size above which a transaction is split into several batches.
	MaxBatchBytes int

	table   string
	unowned bool // create the table without an owner, as on kernels that lack the feature
}

// WithTableName selects another table of the inet family, instead of inet kith.
func WithTableName(table string) Option { return Option{table: table} }

// mergeOptions applies opts to the defaults, in order.
func mergeOptions(opts []Option) Option {
	all := Option{table: ruleset.Table, MaxBatchBytes: defaultBatchBytes}
	for _, o := range opts {
		all.NamespaceFD = cmp.Or(o.NamespaceFD, all.NamespaceFD)
		all.MaxBatchBytes = cmp.Or(o.MaxBatchBytes, all.MaxBatchBytes)
		all.table = cmp.Or(o.table, all.table)
		all.unowned = o.unowned || all.unowned
	}
	return all
}

func (o Option) nftTable() *nftables.Table {
	return &nftables.Table{Name: o.table, Family: nftables.TableFamilyINet}
}

// Open connects to the kernel. Watch reports the changes that other processes make from this point on. If the kernel
// lacks a required feature, the error names its configuration option.
func Open(opts ...Option) (*Table, error) {
	o := mergeOptions(opts)
	t := &Table{maxBatchBytes: o.MaxBatchBytes, nftTable: o.nftTable()}
	if err := t.open(o); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

func (t *Table) open(o Option) (err error) {
	for _, s := range []**socket{&t.writeSocket, &t.readSocket, &t.eventSocket} {
		if *s, err = dial(o.NamespaceFD); err != nil {
			return err
		}
	}
	if err := t.readSocket.checkRequirements(kernelRequirements()); err != nil {
		return err
	}
	if err := t.limitBatchToSendBuffer(); err != nil {
		return err
	}
	if err := subscribeToChanges(t.eventSocket, t.writeSocket.portID); err != nil {
		return fmt.Errorf("subscribe to nftables events: %w", err)
	}
	if !o.unowned {
		if err := t.writeSocket.probeOwnership(); err != nil {
			return fmt.Errorf("probe support for owned tables: %w", err)
		}
	}
	t.setWriter, err = t.NewSetWriter()
	return errors.Join(err, t.resetEncoder())
}

// limitBatchToSendBuffer lowers the batch size limit to what the socket can send.
func (t *Table) limitBatchToSendBuffer() error {
	limit, err := t.writeSocket.batchLimit()
	if err != nil {
		return fmt.Errorf("read the size of the netfilter socket's send buffer: %w", err)
	}
	t.maxBatchBytes = min(t.maxBatchBytes, limit)
	return nil
}

// SetWriter returns the writer for the sets of IPs learned from DNS. The writer may be used concurrently with the
// Table, until the Table is closed.
func (t *Table) SetWriter() *SetWriter { return t.setWriter }

// NewSetWriter returns a further writer, for use beside that of SetWriter.
func (t *Table) NewSetWriter() (*SetWriter, error) {
	conn, err := newEncoder(t.writeSocket)
	return &SetWriter{conn: conn, socket: t.writeSocket, readSocket: t.readSocket, table: t.nftTable}, err
}

// Close closes the sockets and stops Watch. The table stays in the kernel.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deleteRetiredNow()
	var errs []error
	for _, s := range []*socket{t.writeSocket, t.readSocket, t.eventSocket} {
		if s != nil {
			errs = append(errs, s.conn.Close())
		}
	}
	return errors.Join(errs...)
}

// Remove deletes the table from the kernel, if it exists. The caller must Read before Remove, and before the next
// Apply.
func (t *Table) Remove() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.planner = nil
	t.conn.AddTable(t.nftTable)
	t.conn.DelTable(t.nftTable)
	if err := t.conn.Flush(); err != nil {
		return fmt.Errorf("delete table %s: %w", t.nftTable.Name, errors.Join(t.describeFlushError(err), t.resetEncoder()))
	}
	return nil
}

// Read returns the kernel's table. A missing or dormant table is an empty ruleset. Read adopts a table whose owner has
// exited, and returns ErrOwned if another process owns it.
func (t *Table) Read(ctx context.Context) (ruleset.Ruleset, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deleteRetiredNow()
	have, err := t.read(ctx)
	if err == nil {
		t.planner = transition.New(have, func(tx ruleset.Transaction) bool { return sizeOfTransaction(tx) <= t.maxBatchBytes })
	}
	return have, err
}

func (t *Table) read(ctx context.Context) (ruleset.Ruleset, error) {
	t.mustReplace, t.sharedDrain = false, nil
	have := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	enforced, err := t.readTableState()
	if err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", t.nftTable.Name, err)
	}
	if !enforced {
		t.setSpecs = map[string]ruleset.SetSpec{}
		return have, nil
	}
	specs, err := t.readSets(ctx, have)
	if err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", t.nftTable.Name, err)
	}
	if err := t.readChains(have, specs); err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", t.nftTable.Name, err)
	}
	t.setSpecs = specs
	return have, nil
}

// readTableState reports whether the table exists and is not dormant. As a side effect, it takes ownership of a table
// whose owner has exited.
func (t *Table) readTableState() (bool, error) {
	tables, err := t.readSocket.request(unix.NFT_MSG_GETTABLE, 0, stringAttribute(unix.NFTA_TABLE_NAME, t.nftTable.Name))
	if errors.Is(err, unix.ENOENT) || err == nil && len(tables) == 0 {
		t.writeSocket.recordNoTable()
		return false, nil
	}
	if err == nil {
		err = t.adoptIfOrphaned(tables[0])
	}
	return !t.mustReplace, err
}

func (t *Table) readSets(ctx context.Context, have ruleset.Ruleset) (map[string]ruleset.SetSpec, error) {
	sets, err := t.readSocket.dump(unix.NFT_MSG_GETSET, stringAttribute(unix.NFTA_SET_TABLE, t.nftTable.Name))
	if err != nil {
		return nil, fmt.Errorf("list sets: %w", err)
	}
	specs := make(map[string]ruleset.SetSpec, len(sets))
	for _, b := range sets {
		set := parseSet(b)
		if set.table != t.nftTable.Name || set.anonymous {
			continue
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		elements, err := t.readElements(set.spec)
		if err != nil {
			return nil, fmt.Errorf("list elements of %s: %w", set.spec.Name, err)
		}
		if slices.ContainsFunc(elements, func(e rawElement) bool { return e.isCatchAll }) {
			// Package ruleset can neither express nor delete a catch-all element, so report the set's type as unknown,
			// which makes the next diff recreate it.
			set.spec, elements = ruleset.SetSpec{Name: set.spec.Name}, nil
		}
		specs[set.spec.Name] = set.spec
		have.Sets[set.spec.Name] = &ruleset.Set{SetSpec: set.spec, Elements: mergeElements(set.spec, elements)}
	}
	return specs, nil
}

func (t *Table) readElements(spec ruleset.SetSpec) ([]rawElement, error) {
	if len(spec.Key) == 0 || spec.Dynamic {
		return nil, nil
	}
	lists, err := t.readSocket.dump(unix.NFT_MSG_GETSETELEM,
		stringAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, t.nftTable.Name), stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, spec.Name))
	if err != nil {
		return nil, err
	}
	var elements []rawElement
	for _, b := range lists {
		elements = append(elements, parseElements(spec, b)...)
	}
	return elements, nil
}

func (t *Table) readChains(have ruleset.Ruleset, specs map[string]ruleset.SetSpec) error {
	chains, err := t.readSocket.dump(unix.NFT_MSG_GETCHAIN, stringAttribute(unix.NFTA_CHAIN_TABLE, t.nftTable.Name))
	if err != nil {
		return fmt.Errorf("list chains: %w", err)
	}
	for _, b := range chains {
		if table, c := parseChain(b); table == t.nftTable.Name {
			have.Chains[c.Name] = &ruleset.Chain{ChainSpec: c}
		}
	}
	rules, err := t.readSocket.dump(unix.NFT_MSG_GETRULE, stringAttribute(unix.NFTA_RULE_TABLE, t.nftTable.Name))
	if err != nil {
		return fmt.Errorf("list rules: %w", err)
	}
	for _, b := range rules {
		name, rule := parseRule(b, specs)
		if c, ok := have.Chains[name]; ok {
			c.Rules = append(c.Rules, rule)
		}
	}
	return nil
}

func stringAttribute(typ uint16, name string) netlink.Attribute {
	return netlink.Attribute{Type: typ, Data: []byte(name + "\x00")}
}
