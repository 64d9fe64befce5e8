package controller

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/nodefirewall"
)

func TestOnlyAClaimantWithTheTokenProvesAnAddress(t *testing.T) {
	floating, bridge := netip.MustParseAddr("192.0.2.100"), netip.MustParseAddr("172.17.0.1")
	self := overlay.Node{Name: "self", SecondaryIPs: []netip.Addr{bridge}}
	claims := nodefirewall.AddressClaims(self, []overlay.Node{
		self, {Name: "owner", SecondaryIPs: []netip.Addr{bridge, floating}}, {Name: "liar", SecondaryIPs: kithtest.Addrs("198.51.100.9")},
	})
	p := AddressProofs{OnChange: func() {}, Lifetime: time.Hour}
	requireProved := func(step, want string) {
		t.Helper()
		if got, _ := p.proved(); fmt.Sprint(got) != want {
			t.Fatalf("%s: got the proved addresses %v, want %s", step, got, want)
		}
	}
	p.setClaims(claims)
	tokens, _ := p.takeDue(time.Now())
	if _, challenged := tokens[bridge]; challenged || len(tokens) != 2 {
		t.Fatalf("got the challenges %v, want none for the address that this node has too", tokens)
	}
	token := tokens[floating]
	p.Receive("liar", token[:])
	p.Receive("liar", make([]byte, tokenLen))
	p.Receive("owner", nil)
	requireProved("wrong answers", "[]")
	p.Receive("owner", token[:])
	requireProved("right answer", "[192.0.2.100]")

	if renewal, _ := p.takeDue(time.Now().Add(p.Lifetime / 2)); renewal[floating] == token || renewal[floating] == [tokenLen]byte{} {
		t.Errorf("got the renewal %v, want a new token", renewal[floating])
	}
	requireProved("unanswered renewal", "[192.0.2.100]")
	p.takeDue(time.Now().Add(p.Lifetime))
	p.Receive("owner", token[:])
	requireProved("dead owner", "[]")

	p.setClaims(nil)
	p.setClaims(claims)
	p.Receive("owner", token[:])
	requireProved("old token for a new claim", "[]")
}

func TestUnreachableAddressIsChallengedEverLessOften(t *testing.T) {
	var p AddressProofs
	p.setClaims(map[netip.Addr]nodefirewall.AddressClaim{netip.MustParseAddr("172.18.0.1"): {Nodes: []string{"n"}}})
	challenges := 0
	for now, end := time.Now(), time.Now().Add(time.Hour); now.Before(end); challenges++ {
		_, now = p.takeDue(now)
	}
	if challenges < 12 || challenges > 30 {
		t.Errorf("got %d challenges in an hour, want about one every %s", challenges, lastChallengeDelay)
	}
}
