package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/internal/transition"
)

// Extended ACK attributes from linux/netlink.h that x/sys/unix lacks.
const (
	extAckMessage = 1 // NLMSGERR_ATTR_MSG
	extAckOffset  = 2 // NLMSGERR_ATTR_OFFS
)

// resetEncoder replaces the google/nftables connection, in order to discard the messages queued for a failed
// transaction. That connection only encodes messages, and hands them to t.writeSocket through WithTestDial, the only
// such hook in v0.3.0; see the package documentation.
func (t *Table) resetEncoder() (err error) {
	t.conn, err = newEncoder(t.writeSocket)
	return err
}

func newEncoder(s *socket) (*nftables.Conn, error) {
	return nftables.New(nftables.AsLasting(), nftables.WithTestDial(s.sendEncodedBatch))
}

// messageError is the kernel's response to one message of a batch.
type messageError struct {
	index  int // position of the message in its batch, or 0 for the batch as a whole
	errno  unix.Errno
	detail string
	offset int // byte offset of the offending attribute in the message, or 0 if unknown
}

// batchError explains why a batch was not committed: the kernel rejected some messages, or the exchange itself failed
// (cause).
type batchError struct {
	batch    []netlink.Message
	rejected []messageError
	cause    error
}

func (e *batchError) Error() string {
	return fmt.Sprintf("refused: %v; not sent: %v", e.rejected, e.cause)
}

// sendEncodedBatch is the transport of google/nftables: it sends a batch that the library encoded. The library then
// calls it again with an empty batch for each acknowledgment that it expects, and treats the empty result as success.
func (s *socket) sendEncodedBatch(batch []netlink.Message) ([]netlink.Message, error) {
	if len(batch) == 0 {
		return nil, nil
	}
	rejected, err := s.transactBatch(batch)
	if err == nil && len(rejected) == 0 {
		return nil, nil
	}
	// Return one message along with the error, because the library then reports the error only once.
	return batch[:1], &batchError{batch, rejected, err}
}

// transactBatch sends a batch, including its begin and end messages, and returns the messages that the kernel rejected.
func (s *socket) transactBatch(batch []netlink.Message) ([]messageError, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.discardStaleResponses(); err != nil {
		return nil, err
	}
	s.ownership.patchFlags(batch)
	for i := range batch {
		patchMessage(batch[i])
		batch[i].Header.Flags &^= netlink.Echo | netlink.Acknowledge
	}
	// Request an ACK only for the last message before the batch end. The kernel reports errors even for messages
	// without the flag.
	batch[len(batch)-2].Header.Flags |= netlink.Acknowledge
	if err := s.send(batch); err != nil {
		return nil, fmt.Errorf("send %d messages to the kernel: %w", len(batch), err)
	}
	rejected, err := s.readMessageErrors(batch[0].Header.Sequence, len(batch)-2)
	if err == nil && len(rejected) == 0 {
		s.ownership.recordCommit(batch)
	}
	return rejected, err
}

// readMessageErrors collects the kernel's errors for a batch. firstSeq is the sequence number of the batch's first
// message. It stops at the response to the message at lastIndex, or when the socket is empty.
func (s *socket) readMessageErrors(firstSeq uint32, lastIndex int) ([]messageError, error) {
	var rejected []messageError
	for responded := false; ; {
		b, err := s.receive()
		if err != nil {
			return nil, fmt.Errorf("read the kernel's response: %w", err)
		}
		if b == nil && !responded {
			return nil, errors.New("no response from the kernel")
		}
		if b == nil {
			return rejected, nil
		}
		for _, r := range splitMessages(b) {
			f, ok := parseMessageError(r, firstSeq)
			responded = responded || ok
			if ok && f.errno != 0 {
				rejected = append(rejected, f)
			}
			if ok && f.index == lastIndex {
				return rejected, nil
			}
		}
	}
}

func parseMessageError(r kernelMessage, first uint32) (messageError, bool) {
	const fixed = 4 + unix.SizeofNlMsghdr
	if r.typ != unix.NLMSG_ERROR || len(r.data) < fixed || r.seq < first {
		return messageError{}, false
	}
	f := messageError{index: int(r.seq - first), errno: unix.Errno(-int32(binary.NativeEndian.Uint32(r.data)))}
	if r.flags&netlink.AcknowledgeTLVs == 0 {
		return f, true
	}
	extAck := nfnetlink.Attributes(r.data[fixed:])
	f.detail = extAck.Text(extAckMessage)
	if offset := extAck.Bytes(extAckOffset); len(offset) == 4 {
		f.offset = int(binary.NativeEndian.Uint32(offset))
	}
	return f, true
}

// operationNames describes each message type in error messages.
var operationNames = [...]string{
	unix.NFT_MSG_NEWTABLE: "create table", unix.NFT_MSG_DELTABLE: "delete table",
	unix.NFT_MSG_NEWCHAIN: "create chain", unix.NFT_MSG_DELCHAIN: "delete chain",
	unix.NFT_MSG_NEWSET: "create set", unix.NFT_MSG_DELSET: "delete set", unix.NFT_MSG_DELRULE: "empty chain",
	unix.NFT_MSG_NEWSETELEM: "add to set", unix.NFT_MSG_DELSETELEM: "delete from set",
}

// describeFlushError turns an error of the library's Flush into one that names the rejected object. It reports only the
// first rejected message, because later ones usually fail as a consequence.
func (t *Table) describeFlushError(err error) error {
	var f *batchError
	if !errors.As(err, &f) {
		return err
	}
	if f.cause != nil {
		return t.describeSendError(f)
	}
	first, more := f.rejected[0], phrase.AndMore(", ", len(f.rejected)-1)
	if first.detail != "" {
		more = ": " + first.detail + more
	}
	if first.index <= 0 || first.index >= len(f.batch)-1 {
		return fmt.Errorf("commit %d messages: %w%s", len(f.batch)-2, first.errno, more)
	}
	m := f.batch[first.index]
	return fmt.Errorf("%s: %w%s", t.describeMessage(m, first.offset), first.errno, more)
}

// describeSendError returns the cause of f, and adds a remedy if the batch was too large for the socket. Batches can be
// split anywhere except within a chain, so in that case one chain has too many rules.
func (t *Table) describeSendError(f *batchError) error {
	if !errors.Is(f.cause, unix.EMSGSIZE) {
		return f.cause
	}
	rules, longest, policies := map[string]int{}, "", ""
	for _, m := range f.batch {
		if m.Header.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
			continue
		}
		chain, rule := parseRule(m.Data[nfnetlink.HeaderLen:], t.setSpecs)
		if rules[chain]++; rules[chain] > rules[longest] {
			longest, policies = chain, ""
		}
		if chain == longest && rule.Comment != "" {
			policies = " (" + rule.Comment + ")"
		}
	}
	return fmt.Errorf("chain %s%s has %d rules, more than fit in one netlink batch: select its pods with fewer rules or, in a user namespace, raise net.core.wmem_max: %w", transition.OriginalName(longest), policies, rules[longest], f.cause)
}

// describeMessage returns the operation of a message and its object: the whole rule, or the set and the element at
// offset.
func (t *Table) describeMessage(m netlink.Message, offset int) string {
	if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
		chain, rule := parseRule(m.Data[nfnetlink.HeaderLen:], t.setSpecs)
		return fmt.Sprintf("add rule to chain %s: %s", chain, rule)
	}
	const attrObjectName = 2 // the attribute with the chain's or set's name, in every message type
	name := t.nftTable.Name
	if object := nfnetlink.Attributes(m.Data[nfnetlink.HeaderLen:]).Text(attrObjectName); object != "" {
		name = object
	}
	return operationNames[m.Header.Type&0xff] + " " + name + t.describeElementAt(m, name, offset)
}

// describeElementAt describes the set element at a byte offset of a message, or returns "" if there is none.
func (t *Table) describeElementAt(m netlink.Message, set string, offset int) string {
	at := offset - unix.SizeofNlMsghdr
	kind := m.Header.Type & 0xff
	spec, ok := t.setSpecs[set]
	if !ok || kind != unix.NFT_MSG_NEWSETELEM && kind != unix.NFT_MSG_DELSETELEM || at < nfnetlink.HeaderLen || at >= len(m.Data) {
		return ""
	}
	element := nfnetlink.Attributes(m.Data[at:]).Nested(unix.NFTA_LIST_ELEM)
	if len(element.Bytes(unix.NFTA_SET_ELEM_KEY)) == 0 {
		return ""
	}
	return " element " + formatKey(spec, parseElement(spec, element).key)
}
