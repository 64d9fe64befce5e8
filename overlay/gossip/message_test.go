package gossip

import "testing"

// TestStreamDeclaringMoreDataThanItHasIsRejected checks that a stream is rejected if its header declares more data than
// it contains, because memberlist would allocate the declared amount.
func TestStreamDeclaringMoreDataThanItHasIsRejected(t *testing.T) {
	for _, test := range []struct {
		kind byte
		text string
		want bool
	}{
		{userMsg, "\x81\xaaUserMsgLen\x06letter", true},
		{userMsg, "\x81\xaaUserMsgLen\xce\x01\x00\x00\x00letter", false},
		{userMsg, "\x81\xaauserMsgLen\x06letter", false},
		{userMsg, "\x82\xaaUserMsgLen\x06\xaaUserMsgLen\x06letter", false},
		{userMsg, "", false},
		{pushPullMsg, "\x83\xa5Nodes\x00\xacUserStateLen\x00\xa4Join\xc2", true},
		{pushPullMsg, "\x83\xa4Join\xc3\xa5Nodes\x01\xacUserStateLen\x0012345678901234567890", true},
		{pushPullMsg, "\x83\xa5Nodes\xce\x00\x10\x00\x00\xacUserStateLen\x00\xa4Join\xc2", false},
		{pushPullMsg, "\x83\xa5Nodes\x00\xacUserStateLen\xce\x01\x00\x00\x00\xa4Join\xc2", false},
		{pushPullMsg, "\x83\xa5Nodes\x00\xa5Nodes\x00\xa4Join\xc2", false},
		{pushPullMsg, "\x82\xa5Nodes\x00\xa4Join\xc2", false},
		{pushPullMsg, "", false},
	} {
		if got := isSafeStream(append([]byte{test.kind}, test.text...)); got != test.want {
			t.Errorf("%d %q: %v, want %v", test.kind, test.text, got, test.want)
		}
	}
}
