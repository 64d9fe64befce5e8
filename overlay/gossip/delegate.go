package gossip

import (
	"fmt"
	"sync"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist.Delegate. It provides this node's record (its signed key advertisement) as memberlist
// node metadata, and receives direct messages. It does not use memberlist's user broadcasts, because large clusters
// leave no room in the packets to send them. Everything that a member must tell all others is in its record instead.
type delegate struct {
	messages *directMessageQueues

	mu   sync.Mutex
	meta []byte
}

func newDelegate(record []byte, countDrop func(DropCause)) (*delegate, error) {
	a := &delegate{messages: newDirectMessageQueues(countDrop)}
	return a, a.setRecord(record)
}

func (d *delegate) setRecord(record []byte) error {
	if len(record) == 0 || len(record) > memberlist.MetaMaxSize {
		return fmt.Errorf("record of %d bytes, at most %d", len(record), memberlist.MetaMaxSize)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.meta = record
	return nil
}

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.meta
}

// NotifyMsg implements memberlist.Delegate.
func (d *delegate) NotifyMsg(message []byte) { d.messages.receive(message) }

func (*delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (*delegate) LocalState(bool) []byte          { return nil }
func (*delegate) MergeRemoteState([]byte, bool)   {}
