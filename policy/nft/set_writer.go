package nft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// SetWriter adds and deletes elements of the sets that hold IPs learned from DNS responses. It may be used concurrently
// with its Table, whose socket it shares, so their batches are serialized. Only one goroutine may use a SetWriter at a
// time.
type SetWriter struct {
	conn       *nftables.Conn
	socket     *socket
	readSocket *socket
	table      *nftables.Table
}

// maxElementsPerMessage limits the number of set elements in one netlink message.
const maxElementsPerMessage = 256

// AddWithTimeout adds elements with the given timeouts, and restarts the timeouts of elements that already exist. A
// failure affects only the sets that the error names: they may lack some elements, whereas all other sets are fully
// written.
func (w *SetWriter) AddWithTimeout(ctx context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	bySet := map[string][]nftables.SetElement{}
	for e, lifetime := range elements {
		bySet[e.Set] = append(bySet[e.Set], expiringElement(e, lifetime))
	}
	var failed []error
	for name, chunk := range bySet {
		if err := w.writeInChunks(name, chunk, w.queueRefresh); err != nil {
			failed = append(failed, fmt.Errorf("add %d elements to set %s: %w", len(chunk), name, err))
		}
	}
	return errors.Join(failed...)
}

// Delete deletes elements. It is not an error if an element has expired or its set no longer exists.
func (w *SetWriter) Delete(elements []ruleset.ElementChange) error {
	bySet := map[string][]nftables.SetElement{}
	for _, e := range elements {
		bySet[e.Set] = append(bySet[e.Set], expiringElement(e, ruleset.DynamicSetTimeout))
	}
	var failed []error
	for name, chunk := range bySet {
		if err := w.writeInChunks(name, chunk, w.queueDelete); err != nil && !errors.Is(err, unix.ENOENT) {
			failed = append(failed, fmt.Errorf("delete %d elements of set %s: %w", len(chunk), name, err))
		}
	}
	return errors.Join(failed...)
}

// RemainingTimeouts returns the elements of a set with their remaining lifetimes, or none if there is no such set. It
// does not delay writes, and may miss elements if the set changes meanwhile. Any goroutine may call it.
func (w *SetWriter) RemainingTimeouts(set string) (map[ruleset.ElementChange]time.Duration, error) {
	lists, err := w.readSocket.request(unix.NFT_MSG_GETSETELEM, netlink.Dump,
		stringAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, w.table.Name), stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set))
	if err != nil && !errors.Is(err, errDumpInterrupted) && !errors.Is(err, unix.ENOENT) {
		return nil, fmt.Errorf("list elements of %s: %w", set, err)
	}
	out := map[ruleset.ElementChange]time.Duration{}
	for _, list := range lists {
		for element := range list.Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
			a := nfnetlink.Attributes(element.Value)
			if milliseconds := a.Bytes(unix.NFTA_SET_ELEM_EXPIRATION); len(milliseconds) == 8 {
				key := ruleset.Key{Low: string(a.DataValue(unix.NFTA_SET_ELEM_KEY))}
				out[ruleset.ElementChange{Set: set, Key: key}] = time.Duration(binary.BigEndian.Uint64(milliseconds)) * time.Millisecond
			}
		}
	}
	return out, nil
}

func expiringElement(e ruleset.ElementChange, lifetime time.Duration) nftables.SetElement {
	return nftables.SetElement{Key: []byte(e.Key.Low), Timeout: lifetime}
}

// writeInChunks calls do for chunks of one set's elements, and commits each chunk. It stops at the first error.
func (w *SetWriter) writeInChunks(name string, elements []nftables.SetElement, do func(*nftables.Set, []nftables.SetElement) error) error {
	set := &nftables.Set{Table: w.table, Name: name, HasTimeout: true}
	for chunk := range slices.Chunk(elements, maxElementsPerMessage) {
		err := do(set, chunk)
		if err == nil {
			err = w.flush()
		}
		if err != nil {
			w.conn, _ = newEncoder(w.socket)
			return err
		}
	}
	return nil
}

// queueRefresh queues messages that add, delete and add the elements again, because on some kernels adding an existing
// element does not restart its timeout.
func (w *SetWriter) queueRefresh(set *nftables.Set, elements []nftables.SetElement) error {
	return errors.Join(w.queueDelete(set, elements), w.conn.SetAddElements(set, elements))
}

// queueDelete queues messages that delete the elements. It adds them first, because deleting a missing element would
// fail the batch.
func (w *SetWriter) queueDelete(set *nftables.Set, elements []nftables.SetElement) error {
	return errors.Join(w.conn.SetAddElements(set, elements), w.conn.SetDeleteElements(set, elements))
}

func (w *SetWriter) flush() error {
	err := w.conn.Flush()
	var f *batchError
	if errors.As(err, &f) && f.cause == nil {
		return f.rejected[0].errno
	}
	return err
}
