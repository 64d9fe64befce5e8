package nft

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/task"
)

// portIDOffset is the offset of nlmsg_pid in a netlink header. In a notification, it identifies the socket that made
// the change.
const portIDOffset = 12

// subscribeToChanges joins the nftables multicast group. A BPF filter drops the notifications of changes made by the
// socket with ownPortID, because those of a large transaction would overflow the receive buffer. The filter checks only
// a datagram's first message, since all its messages have the same sender.
func subscribeToChanges(s *socket, ownPortID uint32) error {
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: portIDOffset, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: binary.BigEndian.Uint32([]byte(nativeEndian32(ownPortID))), SkipFalse: 1},
		bpf.RetConstant{Val: 0},
		bpf.RetConstant{Val: ^uint32(0)},
	})
	if err != nil {
		return err
	}
	return errors.Join(s.conn.SetBPF(filter), s.conn.JoinGroup(unix.NFNLGRP_NFTABLES))
}

// Watch returns a channel that receives a value when another process has changed the table, or may have. The caller
// should then read and diff. Several changes may be coalesced. The channel is closed when ctx is done or the Table is
// closed. Call Watch only once.
func (t *Table) Watch(ctx context.Context) <-chan struct{} {
	changed := make(chan struct{}, 1)
	stop := context.AfterFunc(ctx, func() { _ = t.eventSocket.conn.SetReadDeadline(time.Unix(0, 1)) })
	go func() {
		defer close(changed)
		defer stop()
		for ctx.Err() == nil {
			messages, err := t.eventSocket.conn.Receive()
			lost := errors.Is(err, unix.ENOBUFS)
			if err != nil && !lost {
				return
			}
			if !lost && !concernsTable(messages, t.nftTable.Name) {
				continue
			}
			task.Wake(changed)
		}
	}()
	return changed
}

// concernsTable reports whether any notification is about the named inet table. The first attribute of every
// notification is the table's name, except in NEWGEN, which ends each transaction and starts with a number.
func concernsTable(messages []netlink.Message, table string) bool {
	for _, m := range messages {
		if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN || len(m.Data) < nfnetlink.HeaderLen || m.Data[0] != unix.NFPROTO_INET {
			continue
		}
		if nfnetlink.Attributes(m.Data[nfnetlink.HeaderLen:]).Text(unix.NFTA_TABLE_NAME) == table {
			return true
		}
	}
	return false
}
