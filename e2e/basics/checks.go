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

func (s *suite) checkNodesReady(ctx context.Context, t *testing.T) {
	nodes, err := s.listObjects(ctx, "nodes")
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
	if len(s.webPods) != len(nodes) {
		t.Errorf("%d web pods on %d nodes", len(s.webPods), len(nodes))
	}
}

// checkIPFamilies checks that every pod has one IP of each family that Services have.
func (s *suite) checkIPFamilies(_ context.Context, t *testing.T) {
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
	want4, want6 := count(s.clusterIPs["web"])
	for _, p := range append([]podInfo{s.singlePod}, s.webPods...) {
		if v4, v6 := count(p.addresses); v4 != want4 || v6 != want6 {
			t.Errorf("pod %s has %v; services have %v", p.name, p.addresses, s.clusterIPs["web"])
		}
	}
}

// checkProbes checks that a pod that fails its liveness probe is restarted. Successful probes need no check, because
// deployPods has already waited for the other pods to be ready.
func (s *suite) checkProbes(ctx context.Context, t *testing.T) {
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

func (s *suite) checkExec(ctx context.Context, t *testing.T) {
	for _, p := range s.webPods {
		if got, err := s.runInPod(ctx, p, "hostname"); err != nil || strings.TrimSpace(got) != p.name {
			t.Errorf("exec in %s on %s: %q, %v", p.name, p.node, got, err)
		}
	}
}

func (s *suite) checkLogs(ctx context.Context, t *testing.T) {
	for _, p := range s.webPods {
		if got, err := s.Kubectl(ctx, "-n", namespace, "logs", p.name); err != nil || !strings.Contains(got, "Started HTTP server") {
			t.Errorf("logs of %s on %s: %q, %v", p.name, p.node, got, err)
		}
	}
}

// podProbe is a command that each source pod runs against each destination pod, and a check of its output.
type podProbe struct {
	from, to []podInfo
	command  func(to netip.Addr) string // returns the shell command for a destination IP
	want     func(from, to podInfo, line string) bool
}

// runProbe runs the probe from every source pod to every IP of every destination pod, with one exec per source.
func (s *suite) runProbe(ctx context.Context, t *testing.T, x podProbe) {
	for _, from := range x.from {
		var script []string
		var to []podInfo
		var addrs []netip.Addr
		for _, p := range x.to {
			for _, a := range p.addresses {
				script = append(script, x.command(a)+" 2>&1 | tr '\\n' ' '; echo")
				to, addrs = append(to, p), append(addrs, a)
			}
		}
		out, err := s.runInPod(ctx, from, strings.Join(script, "\n"))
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

func (s *suite) probeAllPairs(ctx context.Context, t *testing.T, command func(netip.Addr) string, want func(from, to podInfo, line string) bool) {
	all := append([]podInfo{s.singlePod}, s.webPods...)
	s.runProbe(ctx, t, podProbe{from: all, to: all, command: command, want: want})
}

func (s *suite) checkPodToPodPing(ctx context.Context, t *testing.T) {
	s.probeAllPairs(ctx, t,
		func(a netip.Addr) string { return fmt.Sprintf("ping -c 1 -W 30 %s | grep -c 'bytes from'", a) },
		func(_, _ podInfo, line string) bool { return strings.TrimSpace(line) == "1" })
}

func (s *suite) isWebPodName(line string) bool {
	return slices.ContainsFunc(s.webPods, func(p podInfo) bool { return p.name == strings.TrimSpace(line) })
}

func (s *suite) checkNodePort(ctx context.Context, t *testing.T) {
	s.checkFromOutside(ctx, t, nodePort, func(_, got string) bool { return s.isWebPodName(got) })
}

func (s *suite) checkHostPort(ctx context.Context, t *testing.T) {
	s.checkFromOutside(ctx, t, hostPort, func(node, got string) bool {
		return slices.ContainsFunc(s.webPods, func(p podInfo) bool { return p.node == node && p.name == strings.TrimSpace(got) })
	})
}

func (s *suite) checkFromOutside(ctx context.Context, t *testing.T, port string, want func(node, got string) bool) {
	for node, addrs := range s.nodeIPs {
		for _, a := range addrs {
			got, err := s.OutsideRun(ctx, "curl", "-sS", "-m", "30", httpURL(a, port, "/hostname"))
			if err != nil || !want(node, got) {
				t.Errorf("outside -> %s port %s: %q, %v", a, port, got, err)
			}
		}
	}
}

func (s *suite) checkDNS(ctx context.Context, t *testing.T) {
	for _, p := range s.webPods {
		for _, name := range []string{"web", "web.basics", "web.basics.svc.cluster.local"} {
			if got, err := s.runInPod(ctx, p, curlPrefix+"http://"+name+"/hostname"); err != nil || !s.isWebPodName(got) {
				t.Errorf("%s on %s -> %s: %q, %v", p.name, p.node, name, got, err)
			}
		}
	}
	got, err := s.runInPod(ctx, s.singlePod, "for k in A AAAA; do dig +short headless.basics.svc.cluster.local $k; done")
	for _, p := range s.webPods {
		for _, a := range p.addresses {
			if err != nil || !slices.Contains(strings.Fields(got), a.String()) {
				t.Errorf("%s of pod %s is not in the headless service: %q, %v", a, p.name, got, err)
			}
		}
	}
}

// checkPodToOutside checks that the external host, which has no route to pods, sees the IP of the pod's node.
func (s *suite) checkPodToOutside(ctx context.Context, t *testing.T) {
	for _, p := range s.webPods {
		for _, a := range s.OutsideAddresses() {
			if !slices.ContainsFunc(p.addresses, func(own netip.Addr) bool { return own.Is4() == a.Is4() }) {
				continue
			}
			got, err := s.runInPod(ctx, p, curlPrefix+httpURL(a, "8080", "/clientip"))
			seen, parseErr := netip.ParseAddrPort(strings.TrimSpace(got))
			if err != nil || parseErr != nil || !slices.Contains(s.nodeIPs[p.node], seen.Addr()) {
				t.Errorf("%s on %s -> outside %s: seen as %q, %v; want one of %v", p.name, p.node, a, got, err, s.nodeIPs[p.node])
			}
		}
	}
}

// checkNodeAndPod checks that each node reaches each pod, and that each pod reaches each node.
func (s *suite) checkNodeAndPod(ctx context.Context, t *testing.T) {
	s.runProbe(ctx, t, podProbe{from: s.hostNetworkPods, to: s.webPods,
		command: func(a netip.Addr) string { return curlPrefix + httpURL(a, "8080", "/hostname") },
		want:    func(_, to podInfo, line string) bool { return strings.TrimSpace(line) == to.name }})
	s.runProbe(ctx, t, podProbe{from: s.webPods, to: s.hostNetworkPods,
		command: func(a netip.Addr) string { return curlPrefix + httpURL(a, "18090", "/hostname") },
		want:    func(_, to podInfo, line string) bool { return strings.TrimSpace(line) == to.node }})
}
