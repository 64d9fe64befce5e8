package gossip

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// memberTable tracks the gossip members and seed addresses, including the dead members that memberlist forgets.
// memberlist calls the table while holding its own lock, so the table must not call back into memberlist.
type memberTable struct {
	self         string
	verifier     Verifier
	countDrop    func(DropCause)
	changed      chan struct{}
	seedsChanged chan struct{}

	mu      sync.Mutex
	entries map[string]memberEntry
	seeds   map[string][]netip.AddrPort
	// ipRefCounts counts the known members and seeds at each IP.
	ipRefCounts map[netip.Addr]int
}

type memberEntry struct {
	addr  netip.AddrPort
	alive bool
}

func newMemberTable(self string, verifier Verifier, countDrop func(DropCause)) *memberTable {
	return &memberTable{
		self:         self,
		verifier:     verifier,
		countDrop:    countDrop,
		changed:      make(chan struct{}, 1),
		seedsChanged: make(chan struct{}, 1),
		entries:      make(map[string]memberEntry),
		ipRefCounts:  make(map[netip.Addr]int),
	}
}

// maxNodeNameLength is Kubernetes' limit on the length of a Node name.
const maxNodeNameLength = 253

var (
	errTooLong  = errors.New("name or metadata exceeds the size limit")
	errProtocol = errors.New("incompatible protocol version")
)

// NotifyAlive implements memberlist.AliveDelegate. It rejects a member whose record (signed key advertisement) fails
// verification. Messages about the local node are let through, because memberlist must see them to refute them.
func (t *memberTable) NotifyAlive(n *memberlist.Node) error {
	if len(n.Name) > maxNodeNameLength || len(n.Meta) > memberlist.MetaMaxSize {
		t.countDrop(MessageSize)
		return errTooLong
	}
	if n.Name == t.self {
		return nil
	}
	if !hasCompatibleProtocol(n) {
		t.countDrop(Unreadable)
		return errProtocol
	}
	return t.verifier.Verify(claim.GossipClaim{Name: n.Name, Address: addrPort(n), Record: n.Meta})
}

// hasCompatibleProtocol reports whether a member advertises the memberlist protocol version that Kith uses. The check
// is needed because an attacker can forge the unsigned version fields, and a single incompatible live member would make
// memberlist reject every push/pull exchange.
func hasCompatibleProtocol(n *memberlist.Node) bool {
	const version = memberlist.ProtocolVersion2Compatible
	return n.PMin <= version && version <= n.PMax && n.PCur == version && n.DMin == 0 && n.DCur == 0
}

// NotifyConflict implements memberlist.ConflictDelegate. It is called when two addresses use the same member name.
func (t *memberTable) NotifyConflict(_, other *memberlist.Node) {
	t.verifier.ReportAddressConflict(other.Name)
}

func (t *memberTable) NotifyJoin(n *memberlist.Node)   { t.updateMember(n, memberEntry{alive: true}) }
func (t *memberTable) NotifyUpdate(n *memberlist.Node) { t.updateMember(n, memberEntry{alive: true}) }
func (t *memberTable) NotifyLeave(n *memberlist.Node)  { t.updateMember(n, memberEntry{alive: false}) }

// updateMember stores e as the entry for member n, after setting its address to n's current address.
func (t *memberTable) updateMember(n *memberlist.Node, e memberEntry) {
	e.addr = addrPort(n)
	t.mu.Lock()
	if old, ok := t.entries[n.Name]; ok {
		t.releaseIP(old.addr)
	}
	t.ipRefCounts[e.addr.Addr()]++
	t.entries[n.Name] = e
	t.mu.Unlock()
	task.Wake(t.changed)
}

func (t *memberTable) members() []overlay.Member {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]overlay.Member, 0, len(t.entries))
	for name, e := range t.entries {
		out = append(out, overlay.Member{Name: name, Address: e.addr, Alive: e.alive})
	}
	slices.SortFunc(out, func(a, b overlay.Member) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func (t *memberTable) forget(name string) {
	t.mu.Lock()
	e, ok := t.entries[name]
	gone := ok && !e.alive
	if gone {
		delete(t.entries, name)
		t.releaseIP(e.addr)
	}
	t.mu.Unlock()
	if gone {
		task.Wake(t.changed)
	}
}

// setSeeds replaces the seeds. Only a change starts a rejoin round, because each join exchanges the state of all
// members.
func (t *memberTable) setSeeds(seeds map[string][]netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if maps.EqualFunc(t.seeds, seeds, slices.Equal) {
		return
	}
	for _, addrs := range t.seeds {
		for _, old := range addrs {
			t.releaseIP(old)
		}
	}
	t.seeds = maps.Clone(seeds)
	for _, addrs := range t.seeds {
		for _, seed := range addrs {
			t.ipRefCounts[seed.Addr()]++
		}
	}
	task.Wake(t.seedsChanged)
}

func (t *memberTable) releaseIP(addr netip.AddrPort) {
	if t.ipRefCounts[addr.Addr()]--; t.ipRefCounts[addr.Addr()] == 0 {
		delete(t.ipRefCounts, addr.Addr())
	}
}

// isKnownIP reports whether addr belongs to a live or dead member, or to a seed.
func (t *memberTable) isKnownIP(addr netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ipRefCounts[addr] > 0
}

// lastAddress returns a member's last known address, or else its first seed.
func (t *memberTable) lastAddress(name string) (netip.AddrPort, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, ok := t.entries[name]; ok {
		return e.addr, true
	}
	if seeds := t.seeds[name]; len(seeds) > 0 {
		return seeds[0], true
	}
	return netip.AddrPort{}, false
}

// aliveCount returns the number of live members.
func (t *memberTable) aliveCount() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	alive := 0
	for _, e := range t.entries {
		if e.alive {
			alive++
		}
	}
	return alive
}

// lostAddresses returns the known addresses of each node that is not alive, as one slice per node. It omits addresses
// that a live member uses.
func (t *memberTable) lostAddresses() [][]netip.AddrPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	live := make(map[netip.AddrPort]bool, len(t.entries))
	at := map[string][]netip.AddrPort{}
	for name, addrs := range t.seeds {
		at[name] = slices.Clone(addrs)
	}
	for name, e := range t.entries {
		if e.alive {
			live[e.addr] = true
			delete(at, name)
		} else {
			at[name] = append(at[name], e.addr)
		}
	}
	var all [][]netip.AddrPort
	for _, addrs := range at {
		if addrs = slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return live[a] }); len(addrs) > 0 {
			all = append(all, addrs)
		}
	}
	return all
}

func addrPort(n *memberlist.Node) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(addr.Unmap(), n.Port)
}
