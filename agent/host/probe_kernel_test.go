//go:build kernel

package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/nodetask"
)

func runSetupScript(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func TestResponderRepliesFromProbedAddress(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runSetupScript(t, "ip link set lo up; for a in 192.0.2.1 192.0.2.2; do ip address add $a/32 dev lo; done; for a in fd00::1 fd00::2; do ip address add $a/128 dev lo nodad; done")
		port := nodetask.Port{Protocol: "udp", Number: 51820}
		socket, err := startResponder(port)
		if err != nil {
			t.Fatal(err)
		}
		defer socket.Close()
		for source, address := range map[string]string{"192.0.2.1": "192.0.2.2", "fd00::1": "fd00::2"} {
			if peer := (nodetask.Peer{Source: netip.MustParseAddr(source), Address: netip.MustParseAddr(address)}); probePort(t.Context(), peer, port, 0) != nil {
				t.Errorf("got no reply from %s", address)
			}
		}
	})
}

func TestPortsOfRunningAgentAreNeitherBusyNorProbed(t *testing.T) {
	ports := func(numbers ...uint16) (all cni.ReservedPorts) {
		for _, number := range numbers {
			all = append(all, cni.ReservedPort{Protocol: "udp", Port: number, ConfigKey: "wireguard.port"})
		}
		return all
	}
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		for _, bound := range []int{1001, 1003} {
			conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: bound})
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
		}
		numbers := func(ports []nodetask.Port) (all []uint16) {
			for _, p := range ports {
				all = append(all, p.Number)
			}
			return all
		}
		for want, request := range map[string]nodetask.Request{
			"[1002 1004] [1001 1003]": {},
			"[1004] [1003]":           {HasAgent: true},
			"[1002 1004] [1003]":      {HasAgent: true, AgentReady: true},
		} {
			free, busy := (&taskRunner{Request: request}).checkPorts(ports(1001, 1002, 1003, 1004), ports(1001, 1002))
			if got := fmt.Sprint(numbers(free), numbers(busy)); got != want {
				t.Errorf("%+v: got free and busy ports %s, want %s", request, got, want)
			}
		}
	})
}

func TestFailedProbeKeepsItsError(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runSetupScript(t, "ip link set lo up")
		for _, tt := range []struct {
			protocol, address string
			want              error
		}{{"udp", "192.0.2.1", unix.ENETUNREACH}, {"tcp", "192.0.2.1", unix.ENETUNREACH}, {"tcp", "127.0.0.1", unix.ECONNREFUSED}} {
			ctx, cancel := context.WithTimeout(t.Context(), probeInterval)
			err := probePort(ctx, nodetask.Peer{Address: netip.MustParseAddr(tt.address)}, nodetask.Port{Protocol: tt.protocol, Number: 1}, 0)
			if cancel(); !errors.Is(err, tt.want) {
				t.Errorf("%s to %s: got %v, want %v", tt.protocol, tt.address, err, tt.want)
			}
		}
	})
}
