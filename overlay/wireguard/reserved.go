package wireguard

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/kithnet/kith/overlay"
)

// resolvConf is where this node's name servers stand: the agent has its node's network, and so its node's file.
const resolvConf = "/etc/resolv.conf"

// Reserved returns what this node must reach outside of the tunnel: its gateways, its name servers, and the API server by the
// address that the kubelet gave this process. With an error it returns the rest.
func Reserved() ([]overlay.Reserved, error) {
	var out []overlay.Reserved
	add := func(what string, all ...netip.Addr) {
		for _, addr := range all {
			out = append(out, overlay.Reserve(addr, what))
		}
	}
	gateways, err := Gateways()
	add("this node's gateway", gateways...)
	servers, unread := NameServers()
	add("this node's DNS server", servers...)
	if addr, err := netip.ParseAddr(os.Getenv("KUBERNETES_SERVICE_HOST")); err == nil {
		add(overlay.APIServer, addr.Unmap())
	}
	return out, errors.Join(err, unread)
}

// NameServers returns those that this node asks.
func NameServers() ([]netip.Addr, error) {
	text, err := os.ReadFile(resolvConf)
	if err != nil {
		return nil, fmt.Errorf("read DNS servers: %w", err)
	}
	return nameServers(string(text)), nil
}

// nameServers reads the nameserver lines of resolv.conf(5).
func nameServers(text string) []netip.Addr {
	var out []netip.Addr
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 || words[0] != "nameserver" {
			continue
		}
		if addr, err := netip.ParseAddr(words[1]); err == nil {
			out = append(out, addr.WithZone("").Unmap())
		}
	}
	return out
}
