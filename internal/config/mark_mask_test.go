package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestConntrackMarkMaskNeedsAdjacentUnreservedBits(t *testing.T) {
	for text, want := range map[string]uint32{"0xfe000000": 0xfe000000, `"0x00FF0000"`: 0xff0000, "15": 15, "0x1fff": 0x1fff} {
		if c, err := Parse("kith.yaml", []byte("policy: {conntrackMarkMask: "+text+"}")); err != nil || c.Policy.ConntrackMarkMask != want {
			t.Errorf("%s: got %#x and error %v, want %#x", text, c.Policy.ConntrackMarkMask, err, want)
		}
	}
	for _, text := range []string{"0", "0x7", "0xf0f", "0xff000000", "0xf000", "0x1fe000000", "-16", "fe000000", "true"} {
		_, err := Parse("kith.yaml", []byte("policy: {conntrackMarkMask: "+text+"}"))
		if err == nil || !strings.Contains(err.Error(), "policy.conntrackMarkMask") || !strings.Contains(err.Error(), "adjacent bits") {
			t.Errorf("%s: got %v, want an error with the key and the fix", text, err)
		}
	}
}

func TestSuggestedConntrackMarkMasksAreValidAndAvoidTailscale(t *testing.T) {
	const tailscaleBits = 0x00ff0000
	_, err := Parse("kith.yaml", []byte("policy: {conntrackMarkMask: 0}"))
	_, examples, _ := strings.Cut(fmt.Sprint(err), "such as ")
	for text := range strings.SplitSeq(examples, " or ") {
		c, err := Parse("kith.yaml", []byte("policy: {conntrackMarkMask: "+text+"}"))
		if text == "" || err != nil || c.Policy.ConntrackMarkMask&tailscaleBits != 0 {
			t.Errorf("suggestion %q: got error %v, want a valid mask outside %#08x", text, err, tailscaleBits)
		}
	}
}
