//go:build e2e

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// whyFixture holds the pods, Services and nodes that the tests of kith why use.
type situations struct {
	*testing.T
	program   string
	patience  string // value of the CLI's --request-timeout
	near, far string
	pairs     []string          // old and new strings for placeholders
	places    *strings.Replacer // expands NEAR, FAR, OUTSIDE, FREE, and REUSED (the IP of the pod "back")
	// IPs of pods, Services and nodes, by their name for kith why in the namespace "why"
	addresses map[string]string
	inside    map[netip.Addr]string // paths of the pods' network namespaces, by IP
}

// TestWhyExplainsEachScenario checks that kith why reports the outcome of a real connection in each scenario, with the
// hop and the reason. If a policy denies the connection, kith flows must have a record with the same policy and
// direction. The test is independent of concurrent tests.
func TestSituations(t *testing.T) {
	program := kithProgram(t.Context(), t)
	besideConformance(t, works)
	ctx, cancel := context.WithTimeout(t.Context(), testLimit)
	defer cancel()
	began := time.Now()
	s := newSituations(ctx, t, program)
	s.stage(ctx)
	all := slices.Concat(policySituations(), placeSituations())
	t.Logf("%d situations are staged after %s", len(all), time.Since(began).Round(time.Millisecond))
	s.each(len(all), all, s.connects)
	t.Logf("connected after %s", time.Since(began).Round(time.Millisecond))
	s.recorded(ctx, all)
	t.Logf("recorded after %s", time.Since(began).Round(time.Millisecond))
	const atOnce = 4 // each run lists the cluster's objects and queries two agents
	s.each(atOnce, all, s.explained)
	t.Logf("explained after %s", time.Since(began).Round(time.Millisecond))
}

// newWhyFixture creates the test's namespaces, and deletes them with their contents on cleanup.
func newSituations(ctx context.Context, t *testing.T, program string) *situations {
	t.Helper()
	s := &situations{T: t, program: program, patience: "30s", near: shared.Members[1].Name, far: shared.Members[2].Name}
	cidr := netip.MustParsePrefix(kubectl(ctx, t, "get", "node", s.far, "-o", "jsonpath={.spec.podCIDR}"))
	free := cidr.Addr()
	for cidr.Contains(free.Next()) { // the last IP is never allocated to a pod
		free = free.Next()
	}
	s.pairs = []string{"NEAR", s.near, "FAR", s.far, "OUTSIDE", shared.OutsideAddresses()[0].String(), "FREE", free.String()}
	s.places = strings.NewReplacer(s.pairs...)
	t.Cleanup(func() {
		for _, args := range [][]string{
			{"delete", "clusternetworkpolicies", "why-first", "why-second", "why-base", "why-roamer", "--ignore-not-found"},
			// deleting a namespace takes longer if it still has pods
			{"delete", "pods", "-n", "why", "--all", "--timeout=600s"},
			{"delete", "namespace", "why", "why-other", "--ignore-not-found", "--timeout=600s"},
		} {
			if _, err := shared.Kubectl(context.Background(), args...); err != nil {
				t.Error(err)
			}
		}
	})
	tiersApply(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: why}\n---\napiVersion: v1\nkind: Namespace\nmetadata: {name: why-other}\n")
	waitServiceAccounts(ctx, t, "why", "why-other")
	return s
}

// deployScenarios creates the Services, the policies and then the pods of all scenarios.
func (s *situations) stage(ctx context.Context) {
	t := s.T
	t.Helper()
	tiersApply(ctx, t, s.places.Replace(situationsServices+situationsPolicies+situationsPods()))
	kubectl(ctx, t, "-n", "why-other", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=condition=Ready", "pod", "-l", "app notin (sick, lost, done),!former", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/done", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.phase}=Running", "pod/sick", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.containerStatuses[0].state.waiting.reason}=ErrImageNeverPull", "pod/lost", "--timeout=600s")
	kubectl(ctx, t, "wait", "--for=condition=Enforced", "clusternetworkpolicy/why-first", "clusternetworkpolicy/why-second", "clusternetworkpolicy/why-base",
		"clusternetworkpolicy/why-roamer", "--timeout=600s")
	s.locate(ctx)
	s.confineServices(ctx)
	s.addRoute(s.outside(), s.addresses["back"]+" via "+s.addresses["node/"+s.far])
	s.places = strings.NewReplacer(append(s.pairs, "REUSED", s.addresses["back"])...)
	kubectl(ctx, t, "-n", "why", "patch", "pod", "former", "--subresource=status", "--type=merge", "-p",
		s.places.Replace(`{"status": {"phase": "Succeeded", "podIP": "REUSED", "podIPs": [{"ip": "REUSED"}]}}`))
}

// discoverAddresses records the IPs of all pods, Services and nodes, and the pods' network namespaces.
func (s *situations) locate(ctx context.Context) {
	s.Helper()
	s.addresses, s.inside = map[string]string{}, map[netip.Addr]string{}
	pods := kubectl(ctx, s.T, "get", "pods", "-A", "-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.status.podIP}{"\n"}{end}`)
	services := kubectl(ctx, s.T, "-n", "why", "get", "services", "-o", `jsonpath={range .items[*]}svc/{.metadata.name} {.spec.clusterIP}{"\n"}{end}`)
	for line := range strings.Lines(pods + "\n" + services) {
		name, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		s.addresses[strings.TrimPrefix(name, "why/")] = address
	}
	for _, m := range shared.Members {
		s.addresses["node/"+m.Name] = m.Addresses[0].String()
		root, err := shared.Root(m.Name)
		if err != nil {
			s.Fatal(err)
		}
		files, _ := filepath.Glob(filepath.Join(root, "run/netns/*"))
		for _, file := range files {
			for _, a := range addressesInside(file) {
				s.inside[a] = file
			}
		}
	}
}

// ipv4AddrsInNetns returns the non-loopback IPv4 addresses in a network namespace, or none if the namespace was just
// deleted.
func addressesInside(file string) (out []netip.Addr) {
	ns, err := netns.GetFromPath(file)
	if err != nil {
		return nil
	}
	defer ns.Close()
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return nil
	}
	defer h.Close()
	all, _ := h.AddrList(nil, netlink.FAMILY_V4)
	for _, a := range all {
		if found, ok := netip.AddrFromSlice(a.IP.To4()); ok && !found.IsLoopback() {
			out = append(out, found)
		}
	}
	return out
}

// forEachScenario calls do for each scenario with its placeholders expanded, with the given concurrency.
func (s *situations) each(atOnce int, all []situation, do func(situation)) {
	var group sync.WaitGroup
	slots := make(chan struct{}, atOnce)
	for _, one := range all {
		one.from, one.to, one.real, one.says = s.places.Replace(one.from), s.places.Replace(one.to), s.places.Replace(one.real), s.places.Replace(one.says)
		group.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			do(one)
		})
	}
	group.Wait()
}

// checkRealConnection checks that a real connection has the outcome expected of kith why. If kith why is expected to be
// unsure, the connection must succeed, unless the scenario is marked undelivered. It retries, because a change reaches
// the nodes at different times.
func (s *situations) connects(one situation) {
	to := one.to
	if one.real != "" {
		to = one.real
	}
	target, port, _ := strings.Cut(to, ":")
	address := s.addresses[target]
	if a, err := netip.ParseAddr(target); err == nil {
		address = a.String()
	}
	from := s.addresses[one.from]
	if from == "" {
		from = one.from
	}
	try := func(limit time.Duration) error { return s.connect(from, address, port, limit) }
	if strings.HasSuffix(target, ".") {
		try = func(limit time.Duration) error {
			if !podConnects(s.Context(), s.T, "why", one.from, to, limit) {
				return errors.New("failed")
			}
			return nil
		}
	} else if address == "" || port == "" {
		return // there is no address or port to connect to
	}
	const denied, reached, lasts = 1500 * time.Millisecond, 5 * time.Second, 30 * time.Second
	limit := denied
	gets := one.code != 1 && !one.lost
	if gets {
		limit = reached
	}
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		err := try(limit)
		if (err == nil) == gets {
			return
		}
		if time.Since(began) > lasts {
			s.Errorf("%s: %s → %s (%s): code %d is expected, and the connection: %v", one.staged, one.from, to, address, one.code, err)
			return
		}
	}
}

// connectFrom connects from the pod, node or external host with the given IP. For UDP and ICMP, it waits for a reply.
func (s *situations) connect(from, to, port string, limit time.Duration) error {
	return s.within(from, func() error { return dial(to, port, limit) })
}

// inNetnsOf runs a function in the network namespace of the pod or node with the given IP, or else in that of the
// external host.
func (s *situations) within(from string, do func() error) error {
	file := "/run/netns/" + shared.Name + "-out"
	if a, err := netip.ParseAddr(from); err == nil && s.inside[a] != "" {
		file = s.inside[a]
	}
	for _, m := range shared.Members {
		if m.Addresses[0].String() == from {
			file = "/run/netns/" + m.Name
		}
	}
	return nsenter.Path(file, do)
}

func dial(to, port string, limit time.Duration) error {
	if port == "icmp" {
		seconds := fmt.Sprint(max(1, int(limit.Seconds())))
		return exec.Command("ping", "-c", "1", "-W", seconds, to).Run()
	}
	port, udp := strings.CutSuffix(port, "/UDP")
	if !udp {
		conn, err := net.DialTimeout("tcp4", net.JoinHostPort(to, port), limit)
		if err == nil {
			err = conn.Close()
		}
		return err
	}
	conn, err := net.Dial("udp4", net.JoinHostPort(to, port))
	if err != nil {
		return err
	}
	defer conn.Close()
	err = conn.SetReadDeadline(time.Now().Add(limit))
	if err == nil {
		_, err = conn.Write([]byte("hostname\n"))
	}
	if err == nil {
		_, err = conn.Read(make([]byte, 100))
	}
	return err
}

// flowRecord is the part of a kith flows record that the test reads.
type record struct {
	End, Policy         string
	IsolatedBy          []string
	Source, Destination struct {
		Address        netip.Addr
		Port           uint16
		Namespace, Pod string
	}
}

// awaitDenialRecords waits until kith flows has a record with the right direction and policy for every denied scenario.
// Records are sampled when concurrent tests make many connections, so it repeats the connections whose records are
// missing.
func (s *situations) recorded(ctx context.Context, all []situation) {
	s.Helper()
	missing, out := []situation(nil), ""
	for began := time.Now(); time.Since(began) < 3*time.Minute; time.Sleep(time.Second) {
		s.each(len(missing), missing, s.connects)
		_, out = s.kith(ctx, "flows", "--denied", "--since", "10m", "-n", "why", "-o", "json")
		var records []record
		for d := json.NewDecoder(strings.NewReader(out)); ; {
			var r record
			if d.Decode(&r) != nil {
				break
			}
			records = append(records, r)
		}
		missing = nil
		for _, one := range all {
			if one.policy != "" && !slices.ContainsFunc(records, func(r record) bool { return s.explains(r, one) }) {
				missing = append(missing, one)
			}
		}
		if len(missing) == 0 {
			return
		}
		s.Logf("%d records are missing, the first of: %s", len(missing), missing[0].staged)
	}
	for _, one := range missing {
		s.Errorf("%s: kith flows has no record of %s → %s, denied at %s by %s", one.staged, one.from, one.to, one.at, one.policy)
	}
	s.Log(out)
}

// recordMatches reports whether a flow record belongs to the scenario and names its policy.
func (s *situations) explains(r record, one situation) bool {
	target, port, _ := strings.Cut(s.places.Replace(one.to), ":")
	port, _, _ = strings.Cut(port, "/")
	to := r.Destination.Address.String() == target || r.Destination.Address.String() == s.addresses[target]
	if strings.HasPrefix(target, "node/") && one.at == "ingress" {
		to, port = true, "8080" // the port of the backend pod, which the policy selects
	}
	if port == "icmp" {
		port = "0"
	}
	from := r.Source.Pod == one.from || strings.Contains(one.from, "/") || one.from == "host" || one.at == "ingress" && strings.HasPrefix(target, "node/")
	return from && to && fmt.Sprint(r.Destination.Port) == port && r.End == one.at && (r.Policy == one.policy || slices.Contains(r.IsolatedBy, one.policy))
}

// checkWhyOutput checks the output of kith why. A DNS response expires quickly, a flow record may be missing, and a
// busy node responds late, so on a mismatch it reconnects and retries up to five times.
func (s *situations) explained(one situation) {
	began := time.Now()
	first, err := s.asked(one)
	for tries := 0; err != nil && tries < 5; tries++ {
		s.Logf("%s is asked again: %v", one.staged, err)
		again := one
		if one.named != "" {
			again = situation{staged: one.staged, from: one.from, to: one.named}
		}
		s.connects(again)
		first, err = s.asked(one)
	}
	if err != nil {
		// on cleanup, so that failures print after the passing scenarios
		s.Cleanup(func() { s.Errorf("%s: %s → %s: %v", one.staged, one.from, one.to, err) })
		return
	}
	s.Logf("%4d ms  %-45s %s", time.Since(began).Milliseconds(), one.staged, first)
}

// runWhy runs kith why and returns the first line of its output, and an error if the output does not match the
// scenario.
func (s *situations) asked(one situation) (first string, err error) {
	code, out := s.kith(s.Context(), "why", "-n", "why", one.from, one.to)
	first, rest, _ := strings.Cut(out, "\n")
	at := ""
	for _, sign := range []string{"✗", "?"} {
		// only on failure, because an external endpoint is always marked as unverified
		if _, line, found := strings.Cut(rest, "\n  "+sign+" "); found && at == "" && code != 0 {
			at = strings.Fields(line)[0]
		}
	}
	switch {
	case code != one.code || at != one.at || !strings.Contains(out, one.says) || strings.Contains(out, "!!!"):
		return first, fmt.Errorf("code %d at %q, want %d at %q and %q:\n%s", code, at, one.code, one.at, one.says, out)
	case one.unsaid != "" && strings.Contains(out, one.unsaid):
		return first, fmt.Errorf("%q is there:\n%s", one.unsaid, out)
	case !strings.Contains(first, one.policy):
		return first, fmt.Errorf("the first line does not name %s:\n%s", one.policy, out)
	case one.policy != "" && !strings.Contains(out, "denied at "+one.at):
		return first, fmt.Errorf("no record of what was denied is shown:\n%s", out)
	}
	return first, nil
}

// runKith runs the CLI, and returns its exit code and combined output.
func (s *situations) kith(ctx context.Context, args ...string) (code int, out string) {
	s.Helper()
	cmd := exec.CommandContext(ctx, s.program, append(args, "--request-timeout="+s.patience)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+shared.Kubeconfig())
	text, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		s.Error(err)
	}
	return cmd.ProcessState.ExitCode(), string(text)
}

func (s *situations) outside() string { return shared.OutsideAddresses()[0].String() }

func (s *situations) address(name string) string { return cmp.Or(s.addresses[name], name) }

func (s *situations) shell(where, script string) {
	var out []byte
	if err := s.within(s.address(where), func() (err error) { out, err = exec.Command("sh", "-ec", script).CombinedOutput(); return err }); err != nil {
		s.Errorf("in %s: %s: %v: %s", where, script, err, out)
	}
}

// addRoute adds a route to a node or the outside host for the duration of the test.
func (s *situations) addRoute(where, route string) {
	s.shell(where, "ip route add "+route)
	s.Cleanup(func() { s.shell(where, "ip route del "+route) })
}

// confineServices keeps packets for ClusterIPs that no rule translates away from the default gateway, which is the test
// machine.
func (s *situations) confineServices(ctx context.Context) {
	cidr := kubectl(ctx, s.T, "get", "servicecidr", "kubernetes", "-o", "jsonpath={.spec.cidrs[0]}")
	s.addRoute(s.outside(), "unreachable "+cidr+" metric 77")
	for _, m := range shared.Members {
		s.addRoute("node/"+m.Name, cidr+" via "+s.outside()+" metric 77")
	}
}
