package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// Extended ACK attributes from linux/netlink.h that x/sys/unix lacks.
const (
	errorMessage = 1 // NLMSGERR_ATTR_MSG
	errorOffset  = 2 // NLMSGERR_ATTR_OFFS
)

// resetEncoder replaces the google/nftables connection, which discards the messages queued for a failed transaction.
// The library only encodes messages, and t.socket sends them. WithTestDial is the only hook that v0.3.0 offers for
// this; see the package documentation.
func (t *Table) encode() (err error) {
	t.conn, err = encoder(t.socket)
	return err
}

func encoder(s *socket) (*nftables.Conn, error) {
	return nftables.New(nftables.AsLasting(), nftables.WithTestDial(s.deliver))
}

// messageError is the kernel's response to one message of a batch.
type refusal struct {
	index  int // position of the message in its batch, or 0 for the batch as a whole
	errno  unix.Errno
	detail string
	offset int // byte offset of the offending attribute in the message, or 0 if unknown
}

// batchError explains why a batch was not committed: the kernel rejected some messages, or the exchange itself failed
// (cause).
type failure struct {
	batch   []netlink.Message
	refused []refusal
	cause   error
}

func (f *failure) Error() string { return fmt.Sprintf("refused: %v; not sent: %v", f.refused, f.cause) }

// sendForLibrary is the transport of google/nftables: it sends a batch that the library encoded. The library then calls
// it again with an empty batch for each acknowledgment that it expects, and treats the empty result as success.
func (s *socket) deliver(batch []netlink.Message) ([]netlink.Message, error) {
	if len(batch) == 0 {
		return nil, nil
	}
	refused, err := s.transact(batch)
	if err == nil && len(refused) == 0 {
		return nil, nil
	}
	return batch[:1], &failure{batch, refused, err} // returning a message makes the library report the error only once
}

// transact sends a batch, including its begin and end messages, and returns the messages that the kernel rejected.
func (s *socket) transact(batch []netlink.Message) ([]refusal, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.drain(); err != nil {
		return nil, err
	}
	s.own.flags(batch)
	for i := range batch {
		putRight(batch[i])
		batch[i].Header.Flags &^= netlink.Echo | netlink.Acknowledge
	}
	// one ACK suffices: the kernel reports errors without the flag
	batch[len(batch)-2].Header.Flags |= netlink.Acknowledge
	if err := s.send(batch); err != nil {
		return nil, fmt.Errorf("send %d messages to the kernel: %w", len(batch), err)
	}
	refused, err := s.refusals(batch[0].Header.Sequence, len(batch)-2)
	if err == nil && len(refused) == 0 {
		s.own.written(batch)
	}
	return refused, err
}

// readMessageErrors collects the kernel's errors for a batch whose sequence numbers start at first. It stops at the
// response to the message with the index last, or when the socket is empty.
func (s *socket) refusals(first uint32, last int) ([]refusal, error) {
	var refused []refusal
	for answered := false; ; {
		b, err := s.receive()
		if err != nil {
			return nil, fmt.Errorf("read the kernel's response: %w", err)
		}
		if b == nil && !answered {
			return nil, errors.New("no response from the kernel")
		}
		if b == nil {
			return refused, nil
		}
		for _, r := range replies(b) {
			f, ok := parseRefusal(r, first)
			answered = answered || ok
			if ok && f.errno != 0 {
				refused = append(refused, f)
			}
			if ok && f.index == last {
				return refused, nil
			}
		}
	}
}

func parseRefusal(r reply, first uint32) (refusal, bool) {
	const fixed = 4 + unix.SizeofNlMsghdr
	if r.typ != unix.NLMSG_ERROR || len(r.data) < fixed || r.seq < first {
		return refusal{}, false
	}
	f := refusal{index: int(r.seq - first), errno: unix.Errno(-int32(binary.NativeEndian.Uint32(r.data)))}
	if r.flags&netlink.AcknowledgeTLVs == 0 {
		return f, true
	}
	for _, a := range attributes(r.data[fixed:]) {
		switch {
		case a.typ == errorMessage:
			f.detail = text(a.data)
		case a.typ == errorOffset && len(a.data) == 4:
			f.offset = int(binary.NativeEndian.Uint32(a.data))
		}
	}
	return f, true
}

// operationNames describes each message type in error messages.
var verbs = [...]string{
	unix.NFT_MSG_NEWTABLE: "create table", unix.NFT_MSG_DELTABLE: "delete table",
	unix.NFT_MSG_NEWCHAIN: "create chain", unix.NFT_MSG_DELCHAIN: "delete chain",
	unix.NFT_MSG_NEWSET: "create set", unix.NFT_MSG_DELSET: "delete set", unix.NFT_MSG_DELRULE: "empty chain",
	unix.NFT_MSG_NEWSETELEM: "add to set", unix.NFT_MSG_DELSETELEM: "delete from set",
}

// describeFlushError turns an error of the library's Flush into one that names the rejected object. It reports only the
// first rejected message, because later ones usually fail as a consequence.
func (t *Table) explain(err error) error {
	var f *failure
	if !errors.As(err, &f) {
		return err
	}
	if f.cause != nil {
		return t.oversize(f)
	}
	first, more := f.refused[0], ""
	if n := len(f.refused); n > 1 {
		more = fmt.Sprintf(", and %d more", n-1)
	}
	if first.detail != "" {
		more = ": " + first.detail + more
	}
	if first.index <= 0 || first.index >= len(f.batch)-1 {
		return fmt.Errorf("commit %d messages: %w%s", len(f.batch)-2, first.errno, more)
	}
	m := f.batch[first.index]
	return fmt.Errorf("%s: %w%s", t.subject(m, first.offset), first.errno, more)
}

// describeSendError returns the cause of f, with a remedy if the batch was too large. Batches are split everywhere
// except within a chain, so one chain must have too many rules, and only domain names produce that many.
func (t *Table) oversize(f *failure) error {
	if !errors.Is(f.cause, unix.EMSGSIZE) {
		return f.cause
	}
	rules, most, by := map[string]int{}, "", ""
	for _, m := range f.batch {
		if m.Header.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
			continue
		}
		chain, rule := parseRule(m.Data[sizeofNfgenmsg:], t.sets)
		if rules[chain]++; rules[chain] > rules[most] {
			most, by = chain, ""
		}
		if chain == most && rule.Comment != "" {
			by = " (" + rule.Comment + ")"
		}
	}
	return fmt.Errorf("chain %s%s has %d rules, more than fit in one netlink batch: use fewer domain names in its policies or, in a user namespace, raise net.core.wmem_max: %w", transition.Original(most), by, rules[most], f.cause)
}

// describeMessage returns the operation of a message and its object: the whole rule, or the set and the element at
// offset.
func (t *Table) subject(m netlink.Message, offset int) string {
	if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
		chain, rule := parseRule(m.Data[sizeofNfgenmsg:], t.sets)
		return fmt.Sprintf("add rule to chain %s: %s", chain, rule)
	}
	name := ruleset.Table
	for _, a := range attributes(m.Data[sizeofNfgenmsg:]) {
		if a.typ == 2 && text(a.data) != "" { // attribute 1 is always the table, and attribute 2 the object's name
			name = text(a.data)
		}
	}
	return verbs[m.Header.Type&0xff] + " " + name + t.elementAt(m, name, offset)
}

// describeElementAt describes the set element at a byte offset of a message, or returns "" if there is none.
func (t *Table) elementAt(m netlink.Message, set string, offset int) string {
	at := offset - unix.SizeofNlMsghdr
	kind := m.Header.Type & 0xff
	spec, ok := t.sets[set]
	if !ok || kind != unix.NFT_MSG_NEWSETELEM && kind != unix.NFT_MSG_DELSETELEM || at < sizeofNfgenmsg || at >= len(m.Data) {
		return ""
	}
	elem := attributes(m.Data[at:])
	if len(elem) == 0 || len(operandsOf(elem[0].data)[unix.NFTA_SET_ELEM_KEY]) == 0 {
		return ""
	}
	return " element " + keyText(spec, parseElement(spec, elem[0].data).key)
}
