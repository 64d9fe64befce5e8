package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Table flags and related constants. Only the owning socket can change a table with NFT_TABLE_F_OWNER (Linux 5.12), and
// "nft flush ruleset" skips it. With NFT_TABLE_F_PERSIST (Linux 6.9), the table outlives its owner instead of being
// deleted; another socket may then adopt it, and until then any process may change it.
const (
	flagDormant = 1
	flagOwner   = 2
	flagPersist = 4
	flagsOfOwn  = flagOwner | flagPersist

	attrOwner  = 7 // NFTA_TABLE_OWNER
	newTable   = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE
	delTable   = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_DELTABLE
	sizeOfFlag = 4
)

// ErrOwned is returned when another process owns the table.
var ErrOwned = errors.New("the table is owned by another process, such as a previous agent that is still running: stop that process")

// ownership holds the table flags that a socket must send.
type ownership struct {
	fresh uint32 // for a table that the socket creates: owner and persist, or 0 if the kernel lacks them
	found uint32 // for the existing table; equal to createFlags if there is none
}

// patchFlags writes the flags into a batch's NEWTABLE messages. The library always encodes the flags as zero, in the
// last attribute.
func (o *ownership) flags(batch []netlink.Message) {
	flags := o.found
	for _, m := range batch {
		switch m.Header.Type {
		case newTable:
			binary.BigEndian.PutUint32(m.Data[len(m.Data)-sizeOfFlag:], flags)
		case delTable:
			flags = o.fresh
		}
	}
}

// recordCommit updates the flags after the kernel has committed a batch that may have recreated the table.
func (o *ownership) written(batch []netlink.Message) {
	for _, m := range batch {
		if m.Header.Type == delTable {
			o.found = o.fresh
		}
	}
}

// probeOwnership enables the owner and persist flags if the kernel supports them.
func (s *socket) canOwn() error {
	s.own = ownership{flagsOfOwn, flagsOfOwn}
	err := s.judge(func(conn *nftables.Conn) {
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "kith_probe"})
	})
	var no unix.Errno
	if errors.As(err, &no) {
		s.own = ownership{}
		return nil
	}
	return err
}

// recordNoTable records that the table does not exist.
func (s *socket) absent() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.own.found = s.own.fresh
}

// recordTableFlags records the flags of the existing table. It reports whether the table has lost its owner and must be
// adopted.
func (s *socket) found(flags uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	orphan := s.own.fresh != 0 && flags == flagPersist
	if s.own.found = flags; orphan {
		s.own.found = s.own.fresh
	}
	return orphan
}

// adoptIfOrphaned inspects the attributes of the existing table. It takes ownership if the previous owner has exited,
// and returns ErrOwned if another process still owns the table.
func (t *Table) take(shown []byte) error {
	var flags, owner uint32
	for _, a := range attributes(shown) {
		switch a.typ {
		case unix.NFTA_TABLE_FLAGS:
			flags = number(a.data)
		case attrOwner:
			owner = number(a.data)
		}
	}
	t.replace = flags&flagDormant != 0
	if owner != 0 && owner != t.socket.port {
		return fmt.Errorf("%w (its netlink port, usually its PID, is %d)", ErrOwned, owner)
	}
	if !t.socket.found(flags & flagsOfOwn) {
		return nil
	}
	t.conn.AddTable(t.kernel)
	if err := t.conn.Flush(); err != nil {
		return fmt.Errorf("take table %s over: %w", ruleset.Table, errors.Join(t.explain(err), t.encode()))
	}
	return nil
}
