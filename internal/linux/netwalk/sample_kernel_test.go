//go:build kernel

package netwalk

import (
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestLegacyRulesAreEvaluatedLikeTheKernel compares the verdict for a Sample with a real connection, in both families.
func TestLegacyRulesAreEvaluatedLikeTheKernel(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	for _, tt := range []struct{ name, rules, wantPlace string }{
		{"policy", "-P FORWARD DROP", "the policy of"},
		{"reply", "-P FORWARD DROP; -A FORWARD -i r1 -j ACCEPT", "the policy of"},
		{"stateful", "-P FORWARD DROP; -A FORWARD -i r+ -d SERVER -j ACCEPT; -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT", ""},
		{"near misses", "-A FORWARD -i r -j DROP; -A FORWARD ! -o r+ -j DROP; -A FORWARD ! -p tcp -j DROP; -A FORWARD -i r2 ! -s SERVER -j DROP", ""},
		{"jump", "-N a; -N b; -A FORWARD -j a; -A FORWARD -j b; -A b; -A b -d SERVER/24 -p tcp --dport 80 -j DROP", "rule 2 of"},
		{"return", "-N a; -A FORWARD -j a; -A a -j RETURN; -A a -j DROP", ""},
		{"goto", "-N a; -A FORWARD -g a; -A FORWARD -j DROP", ""},
		{"mangle", "-t mangle -A FORWARD -j DROP", "chain FORWARD in table mangle"},
	} {
		for program, ips := range map[string][2]string{"iptables": {"10.0.1.2", "10.0.2.2"}, "ip6tables": {"fd00:1::2", "fd00:2::2"}} {
			t.Run(program+" "+tt.name, func(t *testing.T) {
				t.Parallel()
				client, router := newRoutedTopology(t)
				runShell(t, router, strings.NewReplacer(";", "\n"+program+"-legacy -w", "SERVER", ips[1]).Replace("; "+tt.rules))
				s := Sample{Protocol: unix.IPPROTO_TCP, Client: netip.MustParseAddr(ips[0]), Server: netip.AddrPortFrom(netip.MustParseAddr(ips[1]), 80), In: "r1", Out: "r2"}
				passes, timeout := tt.wantPlace == "", 150*time.Millisecond
				if passes {
					timeout = 20 * time.Second
				}
				kithtest.InNamespace(t, router, func() {
					f, err := OpenFirewalls(s.Client)
					if err != nil {
						t.Fatal(err)
					}
					defer f.Close()
					if d, err := f.Check(s), f.Err(); err != nil || (d == nil) != passes || d != nil && !strings.Contains(d.DroppedBy, tt.wantPlace) {
						t.Errorf("got %+v, %v; want the place %q", d, err, tt.wantPlace)
					}
				})
				kithtest.InNamespace(t, client, func() {
					conn, err := net.DialTimeout("tcp", s.Server.String(), timeout)
					if err == nil {
						_ = conn.Close()
					}
					if (err == nil) != passes {
						t.Errorf("got the connection error %v, want success = %t", err, passes)
					}
				})
			})
		}
	}
}

// TestLegacyTableIsReadWhileItChanges replaces the nat table repeatedly, as kube-proxy does.
func TestLegacyTableIsReadWhileItChanges(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		writer := exec.Command("iptables-legacy-restore", "-w", "--noflush")
		writer.Stdin = strings.NewReader(strings.Repeat("*nat\n"+strings.Repeat("-A PREROUTING\n", 20)+"COMMIT\n", 100))
		if err := writer.Start(); err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- writer.Wait() }()
		for len(done) == 0 && !t.Failed() {
			if _, err := LegacyNATTable(unix.AF_INET); err != nil {
				t.Error(err)
			}
		}
		if err := <-done; err != nil {
			t.Errorf("iptables-legacy-restore: %v", err)
		}
	})
}
