package wireguard

import (
	"bytes"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func TestParseConfigReturnsEachPeerWithOnlyItsOwnValues(t *testing.T) {
	key := func(b byte) [32]byte { return [32]byte(bytes.Repeat([]byte{b}, 32)) }
	text := strings.Join([]string{
		"private_key=" + strings.Repeat("01", 32), "listen_port=51820", "fwmark=7",
		"public_key=" + strings.Repeat("02", 32), "preshared_key=" + strings.Repeat("03", 32), "endpoint=[::ffff:192.0.2.2]:51821",
		"last_handshake_time_sec=1000", "last_handshake_time_nsec=5", "tx_bytes=11", "rx_bytes=12", "persistent_keepalive_interval=10",
		"allowed_ip=10.244.2.0/24", "allowed_ip=fd00:2::/64",
		"public_key=" + strings.Repeat("04", 32), "last_handshake_time_sec=0", "errno=0", "", "",
	}, "\n")
	var got []devicePeer
	config, err := parseConfig(strings.NewReader(text), func(p devicePeer) { got = append(got, p) })
	if err != nil {
		t.Fatal(err)
	}
	if want := claim.Key(wgtypes.Key(key(1)).PublicKey()); config.publicKey() != want || config.listenPort != 51820 {
		t.Errorf("got key %s and port %d, want %s and 51820", config.publicKey(), config.listenPort, want)
	}
	want := []devicePeer{
		{keepalive: 10 * time.Second, preshared: key(3), PeerStatus: overlay.PeerStatus{
			Key: key(2), Endpoint: netip.MustParseAddrPort("192.0.2.2:51821"), AllowedIPs: kithtest.Prefixes("10.244.2.0/24", "fd00:2::/64"),
			LastHandshake: time.Unix(1000, 5), SentBytes: 11, ReceivedBytes: 12,
		}},
		{PeerStatus: overlay.PeerStatus{Key: key(4)}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got peers %+v, want %+v", got, want)
	}
}

func TestParseConfigRejectsBadResponsesWithoutShowingKeys(t *testing.T) {
	secret := strings.Repeat("ab", 31)
	for _, text := range []string{
		"", "private_key=" + secret + "ab\n", "private_key=" + secret + "\n\n", "preshared_key=" + secret + "zz\n\n",
		"preshared_key=" + secret + "abab\n\n", "errno=-5\n\n", "endpoint=example.com:1\n\n", "rx_bytes=many\n\n", "allowed_ip=10.0.0.0\n\n",
	} {
		if _, err := parseConfig(strings.NewReader(text), func(devicePeer) {}); err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%q: got error %v, want one without the key", text, err)
		}
	}
}
