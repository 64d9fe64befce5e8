package hosttrace

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

const nodeResolvConf = "# nameserver 192.0.2.9\r\nnameserver 192.0.2.53 ; first\r\nnameserver x\nsearch old\nsearch\tcorp. .\noptions ndots:x"

func TestServersAndSearchOrderFollowThePodsSettings(t *testing.T) {
	cluster := &agentapi.DNSConfig{Servers: kithtest.Addrs("10.96.0.10"), Search: []string{"svc"}, Options: []string{"ndots:5"}}
	own := agentapi.DNSConfig{Servers: kithtest.Addrs("10.0.0.1", "10.0.0.2", "10.0.0.3"), Search: []string{"own"}, Options: []string{"ndots:1"}}
	for want, l := range map[string]agentapi.Lookup{
		"[192.0.2.53] [a.b a.b.corp]":                                   {Name: "A.b"},
		"[10.96.0.10] [a.b.svc a.b.corp a.b]":                           {Name: "a.b", Cluster: cluster},
		"[10.96.0.10] [a.b]":                                            {Name: "a.b.", Cluster: cluster},
		"[10.96.0.10 10.0.0.1 10.0.0.2] [a.b a.b.svc a.b.corp a.b.own]": {Name: "a.b", Cluster: cluster, Pod: own},
		"[10.0.0.1 10.0.0.2 10.0.0.3] [a.b a.b.own]":                    {Name: "a.b", Pod: own, OnlyPod: true},
		"[127.0.0.1] [a.b]":                                             {Name: "a.b", OnlyPod: true},
	} {
		c := parseResolvConf(nodeResolvConf).forPod(l)
		if got := fmt.Sprint(c.Servers, c.candidates(l.Name)); got != want {
			t.Errorf("%+v: got %s, want %s", l, got, want)
		}
	}
}

// FuzzLookupInputs checks that no resolv.conf, hosts file or DNS response causes a panic or an invalid name.
func FuzzLookupInputs(f *testing.F) {
	f.Add(nodeResolvConf)
	f.Add("192.0.2.1 a.b\nsearch " + strings.Repeat("x", 64))
	f.Add("\x00\x00\x80\x00\x00\x00\x00\x01\x00\x00\x00\x00\x01a\x01b\x00\x00\x05\x00\x01\x00\x00\x00\x00\x00\x02\xc0\x0c") // a CNAME loop
	f.Fuzz(func(t *testing.T, text string) {
		l := agentapi.Lookup{Name: "a.b", Sources: kithtest.Addrs("10.1.0.2")}
		findInHosts(text, l)
		var m dnsmessage.Message
		_ = m.Unpack([]byte(text))
		names, _ := readAnswers(m.Answers, l.Name, dnsmessage.TypeA)
		for _, name := range append(names, parseResolvConf(text).forPod(l).candidates(l.Name)...) {
			if !isValidName(name) {
				t.Errorf("got the invalid name %q", name)
			}
		}
	})
}
