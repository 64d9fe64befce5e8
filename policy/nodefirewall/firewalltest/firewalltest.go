// Package firewalltest builds NodeFirewalls for tests, from YAML or at random. Only tests import it.
package firewalltest

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// NodeFirewall parses a NodeFirewall from the fields of its spec in YAML's flow style, and annotations as KEY=VALUE.
// The selector defaults to all nodes. Different arguments give different versions.
func NodeFirewall(t testing.TB, name, spec string, annotations ...string) nodefirewall.NodeFirewall {
	t.Helper()
	if !strings.Contains(spec, "nodeSelector") {
		spec = "nodeSelector: {}, " + spec
	}
	var u unstructured.Unstructured
	if err := yaml.Unmarshal(fmt.Appendf(nil, "{metadata: {name: %s, uid: %[1]s}, spec: {%s}}", name, spec), &u.Object); err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, a := range annotations {
		key, value, _ := strings.Cut(a, "=")
		all["kith.network/"+key] = value
	}
	u.SetAnnotations(all)
	u.SetGeneration(int64(crc32.ChecksumIEEE([]byte(spec))))
	return nodefirewall.Parse(&u)
}

// Confirmed returns o with the digest of its restriction.
func Confirmed(o nodefirewall.NodeFirewall) nodefirewall.NodeFirewall {
	o.Management.Confirmation = o.Management.Digest
	return o
}

// Network returns a cluster whose nodes end in 1 and 2, and in which a site's NAT has the addresses that end in 3.
func Network() nodefirewall.Network {
	return nodefirewall.Network{
		Nodes:          kithtest.Prefixes("192.0.2.1/32", "192.0.2.2/32", "2001:db8::1/128", "2001:db8::2/128"),
		NATAddresses:   kithtest.Prefixes("192.0.2.3/32", "2001:db8::3/128"),
		PodCIDRs:       kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64"),
		APIServerPorts: []uint16{6443}, WireGuardPort: 51820,
	}
}

// Clients returns the other node, the NAT and outside hosts, all on the first node's subnets.
func Clients() []netip.Addr {
	return kithtest.Addrs("192.0.2.9", "2001:db8::9", "192.0.2.2", "2001:db8::2", "192.0.2.3", "2001:db8::3",
		"192.0.2.127", "2001:db8::7f", "192.0.2.128", "2001:db8::80", "192.0.2.200", "2001:db8::ffff")
}

// Ports returns the ports that random objects use, in order.
func Ports() []uint16 { return []uint16{22, 68, 80, 81, 2222, 6443, 8080, 9345, 30080, 51821, 65535} }

// Pick returns a random item.
func Pick[T any](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

// RandomInput returns objects in all modes, some of them invalid. Their windows start and end an hour from now.
func RandomInput(t testing.TB, r *rand.Rand, now time.Time) nodefirewall.Input {
	t.Helper()
	in := nodefirewall.Input{Network: Network(), Now: now}
	if r.IntN(5) == 0 {
		in.Network.UnresponsiveNATNodes = []nodefirewall.NATNode{{Name: "home", Addresses: kithtest.Addrs("192.0.2.3")}}
	}
	for i := range 1 + r.IntN(3) {
		spec := "ingress: " + randomList(r, randomRule) + Pick(r, "", ", management: {ports: [2222]}",
			", management: {from: "+randomList(r, randomCIDR)+"}", ", management: {ports: [2222, 8080], from: "+randomList(r, randomCIDR)+"}")
		at := now.Add(Pick(r, -time.Hour, time.Hour)).Format(time.RFC3339)
		o := NodeFirewall(t, fmt.Sprint("firewall-", i), spec,
			Pick(r, nil, nil, nil, nil, []string{"mode=audit"}, []string{"enforce-from=" + at}, []string{"enforce-until=" + at, "trial=lapses"})...)
		in.Firewalls = append(in.Firewalls, Pick(r, o, Confirmed(o), Confirmed(o), Confirmed(o)))
	}
	return in
}

func randomList(r *rand.Rand, item func(*rand.Rand) string) string {
	var items []string
	for range 1 + r.IntN(3) {
		items = append(items, item(r))
	}
	return "[" + strings.Join(items, ", ") + "]"
}

func randomRule(r *rand.Rand) string {
	from, ports := "from: "+randomList(r, randomCIDR), "ports: "+randomList(r, randomPorts)
	to := Pick(r, "", "", "", ", to: "+randomList(r, randomCIDR), `, to: [192.0.2.1/32, "2001:db8::1/128"]`)
	return "{" + Pick(r, from, ports, ports, from+", "+ports, from+", "+ports) + to + "}"
}

func randomCIDR(r *rand.Rand) string {
	addr := Pick(r, Clients()...)
	cidr := netip.PrefixFrom(addr, addr.BitLen()-Pick(r, 0, 0, 0, 1, 1, 3, 3, 7, 7, addr.BitLen()))
	if r.IntN(20) > 0 {
		cidr = cidr.Masked()
	}
	return strconv.Quote(cidr.String())
}

func randomPorts(r *rand.Rand) string {
	i := r.IntN(len(Ports()))
	return fmt.Sprintf("{port: %d, endPort: %d, protocol: %s}", Ports()[i], Ports()[min(i+r.IntN(3), len(Ports())-1)], Pick(r, "TCP", "TCP", "UDP", "UDP", "SCTP"))
}
