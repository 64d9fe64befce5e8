package nft

import (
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

// defaultBatchBytes is the size limit of one atomic batch: about 50,000 addresses, or the rules of 250 chains.
const defaultBatch = 2 << 20

// Table is the table inet kith of one network namespace. Only one goroutine may use it at a time, apart from the one
// that Watch starts.
type Table struct {
	conn   *nftables.Conn // encodes the messages that socket sends
	kernel *nftables.Table
	socket *socket // owns the table, so all writes go through it
	reader *socket
	events *socket
	writer *SetWriter
	limit  int

	// mu guards conn and the fields below against the goroutine that deletes retired objects.
	mu sync.Mutex
	// planner is nil while the kernel's table is unknown: before the first Read, and after an error.
	planner     *transition.Planner
	cleaning    bool         // the goroutine that deletes retired objects is running
	sharedDrain func() error // that goroutine's current drain, or nil if there has been a write since it started
	// sets holds the specs of the sets in the kernel, by name.
	sets map[string]ruleset.SetSpec
	// mustReplace is set when the table is dormant, so the next Apply must delete and recreate it.
	replace bool
}

// Option changes how a Table is opened.
type Option func(*options)

type options struct {
	namespace int
	limit     int
	shared    bool // create the table without an owner, as on kernels that lack the feature
}

// InNamespace selects the network namespace that the file descriptor fd refers to, instead of the process's own.
func InNamespace(fd int) Option { return func(o *options) { o.namespace = fd } }

// BatchLimit sets the approximate size in bytes above which a transaction is split into several batches.
func BatchLimit(bytes int) Option { return func(o *options) { o.limit = bytes } }

// Open connects to the kernel. Watch reports the changes that other processes make from this point on. If the kernel
// lacks a required feature, the error names its configuration option.
func Open(opts ...Option) (*Table, error) {
	o := options{limit: defaultBatch}
	for _, opt := range opts {
		opt(&o)
	}
	t := &Table{limit: o.limit, kernel: &nftables.Table{Name: ruleset.Table, Family: nftables.TableFamilyINet}}
	if err := t.open(o); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

func (t *Table) open(o options) (err error) {
	for _, s := range []**socket{&t.socket, &t.reader, &t.events} {
		if *s, err = dial(o.namespace); err != nil {
			return err
		}
	}
	if err := t.reader.require(requirements()); err != nil {
		return err
	}
	if err := t.fitBatches(); err != nil {
		return err
	}
	if err := listen(t.events, t.socket.port); err != nil {
		return fmt.Errorf("subscribe to nftables events: %w", err)
	}
	if !o.shared {
		if err := t.socket.canOwn(); err != nil {
			return fmt.Errorf("probe support for owned tables: %w", err)
		}
	}
	t.writer = &SetWriter{socket: t.socket, table: t.kernel}
	t.writer.conn, err = encoder(t.socket)
	return errors.Join(err, t.encode())
}

// limitBatchToSendBuffer lowers the batch size limit to what the socket can send.
func (t *Table) fitBatches() error {
	limit, err := t.socket.batchLimit()
	if err != nil {
		return fmt.Errorf("read the size of the netfilter socket's send buffer: %w", err)
	}
	t.limit = min(t.limit, limit)
	return nil
}

// SetWriter returns the writer for sets of IPs learned from DNS. It may be used concurrently with the Table, until that
// is closed.
func (t *Table) SetWriter() *SetWriter { return t.writer }

// Close closes the sockets and stops Watch. The table stays in the kernel.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.settle()
	var errs []error
	for _, s := range []*socket{t.socket, t.reader, t.events} {
		if s != nil {
			errs = append(errs, s.conn.Close())
		}
	}
	return errors.Join(errs...)
}

// Read returns the kernel's table. A missing or dormant table is an empty ruleset. Read adopts a table whose owner has
// exited, and returns ErrOwned if another process owns it.
func (t *Table) Read(ctx context.Context) (ruleset.Ruleset, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.settle()
	have, err := t.read(ctx)
	if err == nil {
		t.planner = transition.New(have, func(tx ruleset.Transaction) bool { return sizeOf(tx) <= t.limit })
	}
	return have, err
}

func (t *Table) read(ctx context.Context) (ruleset.Ruleset, error) {
	t.replace, t.sharedDrain = false, nil
	have := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	enforced, err := t.readTable()
	if err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", ruleset.Table, err)
	}
	if !enforced {
		t.sets = map[string]ruleset.SetSpec{}
		return have, nil
	}
	specs, err := t.readSets(ctx, have)
	if err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", ruleset.Table, err)
	}
	if err := t.readChains(have, specs); err != nil {
		return ruleset.Ruleset{}, fmt.Errorf("read table %s: %w", ruleset.Table, err)
	}
	t.sets = specs
	return have, nil
}

// readTable reports whether the table exists and is not dormant.
func (t *Table) readTable() (bool, error) {
	tables, err := t.reader.list(unix.NFT_MSG_GETTABLE, 0, named(unix.NFTA_TABLE_NAME, ruleset.Table))
	if errors.Is(err, unix.ENOENT) || err == nil && len(tables) == 0 {
		t.socket.absent()
		return false, nil
	}
	if err == nil {
		err = t.take(tables[0])
	}
	return !t.replace, err
}

func (t *Table) readSets(ctx context.Context, have ruleset.Ruleset) (map[string]ruleset.SetSpec, error) {
	sets, err := t.reader.dump(unix.NFT_MSG_GETSET, named(unix.NFTA_SET_TABLE, ruleset.Table))
	if err != nil {
		return nil, fmt.Errorf("list sets: %w", err)
	}
	specs := make(map[string]ruleset.SetSpec, len(sets))
	for _, b := range sets {
		set := parseSet(b)
		if set.table != ruleset.Table || set.anonymous {
			continue
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		elements, err := t.readElements(set.spec)
		if err != nil {
			return nil, fmt.Errorf("list elements of %s: %w", set.spec.Name, err)
		}
		if slices.ContainsFunc(elements, func(e shownElement) bool { return e.all }) {
			// package ruleset can neither express nor delete a catch-all
			set.spec, elements = ruleset.SetSpec{Name: set.spec.Name}, nil
		}
		specs[set.spec.Name] = set.spec
		have.Sets[set.spec.Name] = &ruleset.Set{SetSpec: set.spec, Elements: elementsOf(set.spec, elements)}
	}
	return specs, nil
}

func (t *Table) readElements(spec ruleset.SetSpec) ([]shownElement, error) {
	if len(spec.Key) == 0 || spec.Learned {
		return nil, nil
	}
	lists, err := t.reader.dump(unix.NFT_MSG_GETSETELEM,
		named(unix.NFTA_SET_ELEM_LIST_TABLE, ruleset.Table), named(unix.NFTA_SET_ELEM_LIST_SET, spec.Name))
	if err != nil {
		return nil, err
	}
	var elements []shownElement
	for _, b := range lists {
		elements = append(elements, parseElements(spec, b)...)
	}
	return elements, nil
}

func (t *Table) readChains(have ruleset.Ruleset, specs map[string]ruleset.SetSpec) error {
	chains, err := t.reader.dump(unix.NFT_MSG_GETCHAIN, named(unix.NFTA_CHAIN_TABLE, ruleset.Table))
	if err != nil {
		return fmt.Errorf("list chains: %w", err)
	}
	for _, b := range chains {
		if table, c := parseChain(b); table == ruleset.Table {
			have.Chains[c.Name] = &ruleset.Chain{ChainSpec: c}
		}
	}
	rules, err := t.reader.dump(unix.NFT_MSG_GETRULE, named(unix.NFTA_RULE_TABLE, ruleset.Table))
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

func named(typ uint16, name string) netlink.Attribute {
	return netlink.Attribute{Type: typ, Data: []byte(name + "\x00")}
}
