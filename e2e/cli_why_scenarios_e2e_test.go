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
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// whyFixture holds the pods, Services and nodes that the tests of kith why use.
type whyFixture struct {
	*testing.T
	cli               *fixture.Cluster // runs the CLI
	nearNode, farNode string
	placeholderPairs  []string          // alternating placeholders and their values, as for strings.NewReplacer
	placeholders      *strings.Replacer // expands NEAR, FAR, OUTSIDE, FREE, and REUSED (the IP of the pod "back")
	// IPs of pods, Services and nodes, keyed by the argument that names them in `kith why -n why`, such as "svc/good"
	addresses map[string]string
	netnsByIP map[netip.Addr]string // paths of the pods' network namespaces, by IP
}

// TestWhyExplainsEachScenario checks that `kith why` reports the outcome of a real connection in each scenario, with
// the hop and the reason. If a policy denies the connection, `kith flows` must have a record with the same policy and
// direction. Tests that run concurrently do not affect the results.
func TestWhyExplainsEachScenario(t *testing.T) {
	runInParallel(t, cpuBound)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	start := time.Now()
	s := newWhyFixture(ctx, t)
	s.deployScenarios(ctx)
	all := slices.Concat(policyScenarios(), serviceAndPodScenarios())
	t.Logf("%d scenarios deployed after %s", len(all), time.Since(start).Round(time.Millisecond))
	s.forEachScenario(len(all), all, s.checkRealConnection)
	t.Logf("connected after %s", time.Since(start).Round(time.Millisecond))
	s.awaitDenialRecords(all)
	t.Logf("recorded after %s", time.Since(start).Round(time.Millisecond))
	const concurrency = 4 // limited, because each run of kith why lists the cluster's objects and queries two agents
	s.forEachScenario(concurrency, all, s.checkWhyOutput)
	t.Logf("explained after %s", time.Since(start).Round(time.Millisecond))
}

// newWhyFixture creates the test's namespaces, and deletes them with their contents on cleanup.
func newWhyFixture(ctx context.Context, t *testing.T) *whyFixture {
	t.Helper()
	s := &whyFixture{T: t, cli: sharedCluster.For(t), nearNode: sharedCluster.Members[1].Name, farNode: sharedCluster.Members[2].Name}
	s.cli.CLI.Kubeconfig, s.cli.CLI.RequestTimeout = sharedCluster.Kubeconfig(), 30*time.Second
	cidr := netip.MustParsePrefix(kubectl(ctx, t, "get", "node", s.farNode, "-o", "jsonpath={.spec.podCIDR}"))
	free := cidr.Addr()
	for cidr.Contains(free.Next()) { // find the last IP of the pod CIDR, which is never allocated to a pod
		free = free.Next()
	}
	s.placeholderPairs = []string{"NEAR", s.nearNode, "FAR", s.farNode, "OUTSIDE", sharedCluster.OutsideAddresses()[0].String(), "FREE", free.String()}
	s.placeholders = strings.NewReplacer(s.placeholderPairs...)
	t.Cleanup(func() {
		kubectl(context.Background(), t, "delete", "clusternetworkpolicies", "why-first", "why-second", "why-base", "why-roamer", "--ignore-not-found")
		discardNamespaces(t, "why", "why-other")
	})
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: why}\n---\napiVersion: v1\nkind: Namespace\nmetadata: {name: why-other}\n")
	waitServiceAccounts(ctx, t, "why", "why-other")
	return s
}

// deployScenarios creates the Services, the policies and then the pods of all scenarios.
func (f *whyFixture) deployScenarios(ctx context.Context) {
	t := f.T
	t.Helper()
	applyYAML(ctx, t, f.placeholders.Replace(scenarioServices+scenarioPolicies+scenarioPods()))
	kubectl(ctx, t, "-n", "why-other", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=condition=Ready", "pod", "-l", "app notin (sick, lost, done),!former", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/done", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.phase}=Running", "pod/sick", "--timeout=600s")
	kubectl(ctx, t, "-n", "why", "wait", "--for=jsonpath={.status.containerStatuses[0].state.waiting.reason}=ErrImageNeverPull", "pod/lost", "--timeout=600s")
	kubectl(ctx, t, "wait", "--for=condition=Enforced", "clusternetworkpolicy/why-first", "clusternetworkpolicy/why-second", "clusternetworkpolicy/why-base",
		"clusternetworkpolicy/why-roamer", "--timeout=600s")
	f.discoverAddresses(ctx)
	f.containServiceTraffic(ctx)
	f.addRoute(f.outsideIP(), f.addresses["back"]+" via "+f.addresses["node/"+f.farNode])
	f.placeholders = strings.NewReplacer(append(f.placeholderPairs, "REUSED", f.addresses["back"])...)
	kubectl(ctx, t, "-n", "why", "patch", "pod", "former", "--subresource=status", "--type=merge", "-p",
		f.placeholders.Replace(`{"status": {"phase": "Succeeded", "podIP": "REUSED", "podIPs": [{"ip": "REUSED"}]}}`))
}

// discoverAddresses records the IPs of all pods, Services and nodes, and the pods' network namespaces.
func (f *whyFixture) discoverAddresses(ctx context.Context) {
	f.Helper()
	f.addresses, f.netnsByIP = map[string]string{}, map[netip.Addr]string{}
	pods := kubectl(ctx, f.T, "get", "pods", "-A", "-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.status.podIP}{"\n"}{end}`)
	services := kubectl(ctx, f.T, "-n", "why", "get", "services", "-o", `jsonpath={range .items[*]}svc/{.metadata.name} {.spec.clusterIP}{"\n"}{end}`)
	for line := range strings.Lines(pods + "\n" + services) {
		name, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		f.addresses[strings.TrimPrefix(name, "why/")] = address
	}
	for _, m := range sharedCluster.Members {
		f.addresses["node/"+m.Name] = m.Addresses[0].String()
		root, err := sharedCluster.NodeRootDir(m.Name)
		if err != nil {
			f.Fatal(err)
		}
		files, _ := filepath.Glob(filepath.Join(root, "run/netns/*"))
		for _, file := range files {
			for _, a := range ipv4AddrsInNetns(file) {
				f.netnsByIP[a] = file
			}
		}
	}
}

// ipv4AddrsInNetns returns the non-loopback IPv4 addresses in a network namespace, or none if the namespace was just
// deleted.
func ipv4AddrsInNetns(file string) (out []netip.Addr) {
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
func (f *whyFixture) forEachScenario(concurrency int, all []whyScenario, do func(whyScenario)) {
	var group sync.WaitGroup
	slots := make(chan struct{}, concurrency)
	for _, one := range all {
		one.from = f.placeholders.Replace(one.from)
		one.to = f.placeholders.Replace(one.to)
		one.realTarget = f.placeholders.Replace(one.realTarget)
		one.wantText = f.placeholders.Replace(one.wantText)
		group.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			do(one)
		})
	}
	group.Wait()
}

// checkRealConnection checks that a real connection has the outcome expected of `kith why`. If `kith why` is expected
// to be unsure, the connection must succeed, unless the scenario sets connectionFails. It retries, because a change
// reaches the nodes at different times.
func (f *whyFixture) checkRealConnection(scenario whyScenario) {
	to := scenario.to
	if scenario.realTarget != "" {
		to = scenario.realTarget
	}
	target, port, _ := strings.Cut(to, ":")
	address := f.addresses[target]
	if a, err := netip.ParseAddr(target); err == nil {
		address = a.String()
	}
	from := f.addresses[scenario.from]
	if from == "" {
		from = scenario.from
	}
	try := func(limit time.Duration) error { return f.connectFrom(from, address, port, limit) }
	if strings.HasSuffix(target, ".") {
		try = func(limit time.Duration) error {
			if !podConnects(f.Context(), f.T, "why", scenario.from, to, limit) {
				return errors.New("failed")
			}
			return nil
		}
	} else if address == "" || port == "" {
		return // there is no address or port to connect to
	}
	const denied, reached, retryFor = 1500 * time.Millisecond, 5 * time.Second, 30 * time.Second
	limit := denied
	wantSuccess := scenario.wantCode != 1 && !scenario.connectionFails
	if wantSuccess {
		limit = reached
	}
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		err := try(limit)
		if (err == nil) == wantSuccess {
			return
		}
		if time.Since(start) > retryFor {
			f.Errorf("%s: %s → %s (%s): want a connection that matches exit code %d, got error %v", scenario.name, scenario.from, to, address, scenario.wantCode, err)
			return
		}
	}
}

// connectFrom connects from the pod, node or external host with the given IP. For UDP and ICMP, it waits for a reply.
func (f *whyFixture) connectFrom(from, to, port string, limit time.Duration) error {
	return f.inNetnsOf(from, func() error { return tryConnect(to, port, limit) })
}

// inNetnsOf runs a function in the network namespace of the pod or node with the given IP, or else in that of the
// external host.
func (f *whyFixture) inNetnsOf(from string, do func() error) error {
	file := "/run/netns/" + sharedCluster.Name + "-out"
	if a, err := netip.ParseAddr(from); err == nil && f.netnsByIP[a] != "" {
		file = f.netnsByIP[a]
	}
	for _, m := range sharedCluster.Members {
		if m.Addresses[0].String() == from {
			file = "/run/netns/" + m.Name
		}
	}
	return nsenter.Path(file, do)
}

func tryConnect(to, port string, limit time.Duration) error {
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
type flowRecord struct {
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
func (f *whyFixture) awaitDenialRecords(all []whyScenario) {
	f.Helper()
	missing, out := []whyScenario(nil), ""
	for start := time.Now(); time.Since(start) < 3*time.Minute; time.Sleep(time.Second) {
		f.forEachScenario(len(missing), missing, f.checkRealConnection)
		out, _ = f.cli.TryKith("flows", "--denied", "--since", "10m", "-n", "why", "-o", "json")
		var records []flowRecord
		for d := json.NewDecoder(strings.NewReader(out)); ; {
			var r flowRecord
			if d.Decode(&r) != nil {
				break
			}
			records = append(records, r)
		}
		missing = nil
		for _, one := range all {
			if one.wantPolicy != "" && !slices.ContainsFunc(records, func(r flowRecord) bool { return f.recordMatches(r, one) }) {
				missing = append(missing, one)
			}
		}
		if len(missing) == 0 {
			return
		}
		f.Logf("%d records are missing, first for scenario: %s", len(missing), missing[0].name)
	}
	for _, one := range missing {
		f.Errorf("%s: kith flows has no record of %s → %s, denied at %s by %s", one.name, one.from, one.to, one.wantHop, one.wantPolicy)
	}
	f.Log(out)
}

// recordMatches reports whether a flow record belongs to the scenario and names its policy.
func (f *whyFixture) recordMatches(r flowRecord, scenario whyScenario) bool {
	target, port, _ := strings.Cut(f.placeholders.Replace(scenario.to), ":")
	port, _, _ = strings.Cut(port, "/")
	to := r.Destination.Address.String() == target || r.Destination.Address.String() == f.addresses[target]
	if strings.HasPrefix(target, "node/") && scenario.wantHop == "ingress" {
		to, port = true, "8080" // the record has the backend pod's port, not the NodePort
	}
	if port == "icmp" {
		port = "0"
	}
	from := r.Source.Pod == scenario.from || strings.Contains(scenario.from, "/") || scenario.from == "host" || scenario.wantHop == "ingress" && strings.HasPrefix(target, "node/")
	return from && to && fmt.Sprint(r.Destination.Port) == port && r.End == scenario.wantHop && (r.Policy == scenario.wantPolicy || slices.Contains(r.IsolatedBy, scenario.wantPolicy))
}

// checkWhyOutput checks the output of `kith why` for a scenario. On a mismatch it repeats the real connection and
// retries, up to five times, because the pod's DNS answer may have expired, a flow record may be missing, or a busy
// node may have responded late.
func (f *whyFixture) checkWhyOutput(scenario whyScenario) {
	start := time.Now()
	first, err := f.runWhy(scenario)
	for tries := 0; err != nil && tries < 5; tries++ {
		f.Logf("retrying %s: %v", scenario.name, err)
		again := scenario
		if scenario.resolvedName != "" {
			again = whyScenario{name: scenario.name, from: scenario.from, to: scenario.resolvedName}
		}
		f.checkRealConnection(again)
		first, err = f.runWhy(scenario)
	}
	if err != nil {
		// Report the failure during cleanup, so that it is printed after the log lines of the passing scenarios.
		f.Cleanup(func() { f.Errorf("%s: %s → %s: %v", scenario.name, scenario.from, scenario.to, err) })
		return
	}
	f.Logf("%4d ms  %-45s %s", time.Since(start).Milliseconds(), scenario.name, first)
}

// runWhy runs kith why and returns the first line of its output, and an error if the output does not match the
// scenario.
func (f *whyFixture) runWhy(scenario whyScenario) (first string, err error) {
	out, code := f.cli.TryKith("why", "-n", "why", scenario.from, scenario.to)
	first, rest, _ := strings.Cut(out, "\n")
	at := ""
	for _, sign := range []string{"✗", "?"} {
		// Look for the marked hop only if the exit code is nonzero, because an external endpoint is marked "?" even on
		// success.
		if _, line, found := strings.Cut(rest, "\n  "+sign+" "); found && at == "" && code != 0 {
			at = strings.Fields(line)[0]
		}
	}
	switch {
	case code != scenario.wantCode || at != scenario.wantHop || !strings.Contains(out, scenario.wantText) || strings.Contains(out, "!!!"):
		return first, fmt.Errorf("code %d at %q, want %d at %q and %q:\n%s", code, at, scenario.wantCode, scenario.wantHop, scenario.wantText, out)
	case scenario.forbiddenText != "" && strings.Contains(out, scenario.forbiddenText):
		return first, fmt.Errorf("the output contains %q:\n%s", scenario.forbiddenText, out)
	case !strings.Contains(first, scenario.wantPolicy):
		return first, fmt.Errorf("the first line does not name %s:\n%s", scenario.wantPolicy, out)
	case scenario.wantPolicy != "" && !strings.Contains(out, "denied at "+scenario.wantHop):
		return first, fmt.Errorf("the output shows no flow record of the denial:\n%s", out)
	}
	return first, nil
}

func (f *whyFixture) outsideIP() string { return sharedCluster.OutsideAddresses()[0].String() }

func (f *whyFixture) ipForName(name string) string { return cmp.Or(f.addresses[name], name) }

// runShellIn runs a script in the network namespace of a pod, a node or the external host, given by name or IP.
func (f *whyFixture) runShellIn(where, script string) {
	var out []byte
	if err := f.inNetnsOf(f.ipForName(where), func() (err error) { out, err = exec.Command("sh", "-ec", script).CombinedOutput(); return err }); err != nil {
		f.Errorf("in %s: %s: %v: %s", where, script, err, out)
	}
}

// addRoute adds a route to a node or the outside host for the duration of the test.
func (f *whyFixture) addRoute(where, route string) {
	f.runShellIn(where, "ip route add "+route)
	f.Cleanup(func() { f.runShellIn(where, "ip route del "+route) })
}

// containServiceTraffic adds routes for the Service CIDR, so that a packet to a ClusterIP that kube-proxy does not
// translate is rejected inside the test network. Without the routes it would go to the default gateway, which is the
// machine that runs the test.
func (f *whyFixture) containServiceTraffic(ctx context.Context) {
	cidr := kubectl(ctx, f.T, "get", "servicecidr", "kubernetes", "-o", "jsonpath={.spec.cidrs[0]}")
	f.addRoute(f.outsideIP(), "unreachable "+cidr+" metric 77")
	for _, m := range sharedCluster.Members {
		f.addRoute("node/"+m.Name, cidr+" via "+f.outsideIP()+" metric 77")
	}
}
