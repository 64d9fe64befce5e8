package basics

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

func (s *suite) everyNodeReady(ctx context.Context, t *testing.T) {
	nodes, err := s.list(ctx, "nodes")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		ready := false
		for _, c := range n.Status.Conditions {
			ready = ready || (c.Type == "Ready" && c.Status == "True")
		}
		if !ready {
			t.Errorf("node %s is not ready", n.Metadata.Name)
		}
	}
	if len(s.web) != len(nodes) {
		t.Errorf("%d web pods on %d nodes", len(s.web), len(nodes))
	}
}

// checkIPFamilies checks that every pod has one IP of each family that Services have.
func (s *suite) families(_ context.Context, t *testing.T) {
	count := func(addrs []netip.Addr) (v4, v6 int) {
		for _, a := range addrs {
			if a.Is4() {
				v4++
			} else {
				v6++
			}
		}
		return v4, v6
	}
	want4, want6 := count(s.services["web"])
	for _, p := range append([]pod{s.single}, s.web...) {
		if v4, v6 := count(p.addresses); v4 != want4 || v6 != want6 {
			t.Errorf("pod %s has %v; services have %v", p.name, p.addresses, s.services["web"])
		}
	}
}

// checkProbes checks that a pod that fails its liveness probe is restarted. The other pods are ready, so their probes
// have passed.
func (s *suite) probes(ctx context.Context, t *testing.T) {
	var restarts string
	for range 150 {
		var err error
		restarts, err = s.Kubectl(ctx, "-n", namespace, "get", "pod", "unhealthy", "-o", "jsonpath={.status.containerStatuses[0].restartCount}")
		if err != nil {
			t.Fatal(err)
		}
		if restarts != "0" && restarts != "" {
			return
		}
		time.Sleep(time.Second)
	}
	t.Errorf("a pod that fails its liveness probe was restarted %q times", restarts)
}

func (s *suite) exec(ctx context.Context, t *testing.T) {
	for _, p := range s.web {
		if got, err := s.in(ctx, p, "hostname"); err != nil || strings.TrimSpace(got) != p.name {
			t.Errorf("exec in %s on %s: %q, %v", p.name, p.node, got, err)
		}
	}
}

func (s *suite) logs(ctx context.Context, t *testing.T) {
	for _, p := range s.web {
		if got, err := s.Kubectl(ctx, "-n", namespace, "logs", p.name); err != nil || !strings.Contains(got, "Started HTTP server") {
			t.Errorf("logs of %s on %s: %q, %v", p.name, p.node, got, err)
		}
	}
}

// podProbe is a command that each source pod runs against each destination pod, and a check of its output.
type exchange struct {
	from, to []pod
	ask      func(to netip.Addr) string // returns the shell command for a destination IP
	want     func(from, to pod, line string) bool
}

// runProbe runs the probe from every source pod to every IP of every destination pod, with one exec per source.
func (s *suite) each(ctx context.Context, t *testing.T, x exchange) {
	for _, from := range x.from {
		var script []string
		var to []pod
		var addrs []netip.Addr
		for _, p := range x.to {
			for _, a := range p.addresses {
				script = append(script, x.ask(a)+" 2>&1 | tr '\\n' ' '; echo")
				to, addrs = append(to, p), append(addrs, a)
			}
		}
		out, err := s.in(ctx, from, strings.Join(script, "\n"))
		lines := strings.Split(out, "\n")
		if err != nil || len(lines) < len(to) {
			t.Errorf("in %s on %s: %q, %v", from.name, from.node, out, err)
			continue
		}
		for i := range to {
			if !x.want(from, to[i], lines[i]) {
				t.Errorf("%s (%s) -> %s (%s) at %s: got %q", from.name, from.node, to[i].name, to[i].node, addrs[i], lines[i])
			}
		}
	}
}

func (s *suite) eachPair(ctx context.Context, t *testing.T, ask func(netip.Addr) string, want func(from, to pod, line string) bool) {
	all := append([]pod{s.single}, s.web...)
	s.each(ctx, t, exchange{from: all, to: all, ask: ask, want: want})
}

func (s *suite) podToPodPing(ctx context.Context, t *testing.T) {
	s.eachPair(ctx, t,
		func(a netip.Addr) string { return fmt.Sprintf("ping -c 1 -W 30 %s | grep -c 'bytes from'", a) },
		func(_, _ pod, line string) bool { return strings.TrimSpace(line) == "1" })
}

func (s *suite) webName(line string) bool {
	return slices.ContainsFunc(s.web, func(p pod) bool { return p.name == strings.TrimSpace(line) })
}

func (s *suite) nodePort(ctx context.Context, t *testing.T) {
	s.fromOutside(ctx, t, nodePort, func(_, got string) bool { return s.webName(got) })
}

func (s *suite) hostPort(ctx context.Context, t *testing.T) {
	s.fromOutside(ctx, t, hostPort, func(node, got string) bool {
		return slices.ContainsFunc(s.web, func(p pod) bool { return p.node == node && p.name == strings.TrimSpace(got) })
	})
}

func (s *suite) fromOutside(ctx context.Context, t *testing.T, port string, want func(node, got string) bool) {
	for node, addrs := range s.nodes {
		for _, a := range addrs {
			got, err := s.OutsideRun(ctx, "curl", "-sS", "-m", "30", url(a, port, "/hostname"))
			if err != nil || !want(node, got) {
				t.Errorf("outside -> %s port %s: %q, %v", a, port, got, err)
			}
		}
	}
}

func (s *suite) dns(ctx context.Context, t *testing.T) {
	for _, p := range s.web {
		for _, name := range []string{"web", "web.basics", "web.basics.svc.cluster.local"} {
			if got, err := s.in(ctx, p, curl+"http://"+name+"/hostname"); err != nil || !s.webName(got) {
				t.Errorf("%s on %s -> %s: %q, %v", p.name, p.node, name, got, err)
			}
		}
	}
	got, err := s.in(ctx, s.single, "for k in A AAAA; do dig +short headless.basics.svc.cluster.local $k; done")
	for _, p := range s.web {
		for _, a := range p.addresses {
			if err != nil || !slices.Contains(strings.Fields(got), a.String()) {
				t.Errorf("%s of pod %s is not in the headless service: %q, %v", a, p.name, got, err)
			}
		}
	}
}

// checkPodToOutside checks that the external host, which has no route to pods, sees the IP of the pod's node.
func (s *suite) podToOutside(ctx context.Context, t *testing.T) {
	for _, p := range s.web {
		for _, a := range s.OutsideAddresses() {
			if !slices.ContainsFunc(p.addresses, func(own netip.Addr) bool { return own.Is4() == a.Is4() }) {
				continue
			}
			got, err := s.in(ctx, p, curl+url(a, "8080", "/clientip"))
			seen, parseErr := netip.ParseAddrPort(strings.TrimSpace(got))
			if err != nil || parseErr != nil || !slices.Contains(s.nodes[p.node], seen.Addr()) {
				t.Errorf("%s on %s -> outside %s: seen as %q, %v; want one of %v", p.name, p.node, a, got, err, s.nodes[p.node])
			}
		}
	}
}

// checkNodeAndPod checks that each node reaches each pod, and that each pod reaches each node.
func (s *suite) nodeAndPod(ctx context.Context, t *testing.T) {
	s.each(ctx, t, exchange{from: s.host, to: s.web,
		ask:  func(a netip.Addr) string { return curl + url(a, "8080", "/hostname") },
		want: func(_, to pod, line string) bool { return strings.TrimSpace(line) == to.name }})
	s.each(ctx, t, exchange{from: s.web, to: s.host,
		ask:  func(a netip.Addr) string { return curl + url(a, "18090", "/hostname") },
		want: func(_, to pod, line string) bool { return strings.TrimSpace(line) == to.node }})
}
