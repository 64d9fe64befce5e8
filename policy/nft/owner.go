package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Table flags and related constants. Only the owning socket can change a table with NFT_TABLE_F_OWNER (Linux 5.12), and
// "nft flush ruleset" skips it. With NFT_TABLE_F_PERSIST (Linux 6.9), the table outlives its owner instead of being
// deleted; another socket may then adopt it, and until then any process may change it.
const (
	tableFlagDormant = 1
	tableFlagOwner   = 2
	tableFlagPersist = 4
	ownedTableFlags  = tableFlagOwner | tableFlagPersist

	attrTableOwner = 7 // NFTA_TABLE_OWNER
	msgNewTable    = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE
	msgDelTable    = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_DELTABLE
	sizeOfFlags    = 4
)

// ErrOwned is returned when another process owns the table.
var ErrOwned = errors.New("the table is owned by another process, such as a previous agent that is still running: stop that process")

// tableOwnership holds the table flags (owner and persist) that a socket must send in its NEWTABLE messages.
type tableOwnership struct {
	createFlags  uint32 // flags for creating the table: owner and persist, or 0 if the kernel does not support them
	currentFlags uint32 // flags of the existing table; equal to createFlags if no table exists
}

// patchFlags writes the table flags into a batch's NEWTABLE messages. google/nftables always encodes the flags as zero,
// as the message's last attribute, so they are overwritten there.
func (o *tableOwnership) patchFlags(batch []netlink.Message) {
	flags := o.currentFlags
	for _, m := range batch {
		switch m.Header.Type {
		case msgNewTable:
			binary.BigEndian.PutUint32(m.Data[len(m.Data)-sizeOfFlags:], flags)
		case msgDelTable:
			flags = o.createFlags
		}
	}
}

// recordCommit updates the flags after the kernel has committed a batch that may have recreated the table.
func (o *tableOwnership) recordCommit(batch []netlink.Message) {
	for _, m := range batch {
		if m.Header.Type == msgDelTable {
			o.currentFlags = o.createFlags
		}
	}
}

// probeOwnership enables the owner and persist flags if the kernel supports them.
func (s *socket) probeOwnership() error {
	s.ownership = tableOwnership{ownedTableFlags, ownedTableFlags}
	err := s.dryRun(func(conn *nftables.Conn) {
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "kith_probe"})
	})
	var errno unix.Errno
	if errors.As(err, &errno) {
		s.ownership = tableOwnership{}
		return nil
	}
	return err
}

// recordNoTable records that the table does not exist.
func (s *socket) recordNoTable() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ownership.currentFlags = s.ownership.createFlags
}

// recordTableFlags records the flags of the existing table. It reports whether the table has lost its owner and must be
// adopted.
func (s *socket) recordTableFlags(flags uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	orphan := s.ownership.createFlags != 0 && flags == tableFlagPersist
	if s.ownership.currentFlags = flags; orphan {
		s.ownership.currentFlags = s.ownership.createFlags
	}
	return orphan
}

// LacksOwner reports whether the table has no owner although the kernel supports owners, as of the last Read or Apply.
// A table that was created without the persist flag gets an owner only when it is replaced.
func (t *Table) LacksOwner() bool {
	s := t.writeSocket
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ownership.createFlags != 0 && s.ownership.currentFlags == 0
}

// adoptIfOrphaned inspects the attributes of the existing table. It takes ownership if the previous owner has exited,
// and returns ErrOwned if another process still owns the table.
func (t *Table) adoptIfOrphaned(attrs nfnetlink.Attributes) error {
	flags, owner := attrs.Uint32(unix.NFTA_TABLE_FLAGS), attrs.Uint32(attrTableOwner)
	t.mustReplace = flags&tableFlagDormant != 0
	if owner != 0 && owner != t.writeSocket.portID {
		return fmt.Errorf("%w (its netlink port, usually its PID, is %d)", ErrOwned, owner)
	}
	if !t.writeSocket.recordTableFlags(flags & ownedTableFlags) {
		return nil
	}
	t.conn.AddTable(t.nftTable)
	if err := t.conn.Flush(); err != nil {
		return fmt.Errorf("take table %s over: %w", t.nftTable.Name, errors.Join(t.describeFlushError(err), t.resetEncoder()))
	}
	return nil
}
