package kernel

import "testing"

//kith:network
func FuzzParseChallenge(f *testing.F) {
	f.Add([]byte("\x08\x00\x00\x00\x00\x00\x00\x00kith\x02abnode"))
	f.Add([]byte("\x08\x00\x00\x00\x00\x00\x00\x00kith\xffab"))
	f.Add([]byte{8})
	f.Fuzz(func(t *testing.T, message []byte) {
		node, token, ok := parseChallenge(message)
		if ok && (node == "" || string(message[echoHeaderLen:]) != challengeMagic+string([]byte{byte(len(token))})+string(token)+node) {
			t.Errorf("got the node %q and the token %q from %q", node, token, message)
		}
	})
}
