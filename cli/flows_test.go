package cli

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

func deniedRecord(second int, node string) flow.Record {
	return flow.Record{
		Time: time.Date(2026, 3, 4, 5, 6, second, 0, time.UTC), Node: node, Direction: flow.Ingress, Verdict: flow.Denied, Protocol: "TCP", Count: 1,
		Source:      flow.Endpoint{Address: netip.MustParseAddr("10.244.1.5"), Port: 4000, Owner: &flow.Owner{Namespace: "shop", Pod: "web"}},
		Destination: flow.Endpoint{Address: netip.MustParseAddr("10.244.2.7"), Port: 5432, Owner: &flow.Owner{Namespace: "data", Pod: "db-0"}},
		Decision:    &flow.Decision{IsolatedBy: []string{"data/default-deny"}},
	}
}

// flowStreamHandler serves the records that match a query, as an agent does.
func flowStreamHandler(all ...flow.Record) http.HandlerFunc {
	return stream.Handler(func(ctx context.Context, q flow.Query, send func([]flow.Record) error) error {
		matches, err := q.Matcher()
		if err != nil {
			return err
		}
		for _, r := range all {
			if matches(&r) {
				if err := send([]flow.Record{r}); err != nil {
					return err
				}
			}
		}
		if q.Follow {
			<-ctx.Done()
		}
		return nil
	}).ServeHTTP
}

func TestLocalFlowsCommandAppliesFiltersAndValidatesFlags(t *testing.T) {
	socket := startFakeAgent(t, flowStreamHandler(deniedRecord(7, "n1"), flow.Record{Time: deniedRecord(8, "").Time, Node: "n1", Verdict: flow.Denied, Lost: 3, LossCause: "c"}))
	for _, tt := range []struct {
		args           string
		code           int
		stdout, stderr string
	}{
		{"", 0, "shop/web → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it\n", "No kubeconfig found"},
		{"--local", 0, "n1: 3 records of denied traffic are missing: c\n", ""},
		{"--local --denied -n shop --from shop --to data/db-* --port 5432 --protocol tcp --policy default-deny --pod web", 0, "→", ""},
		{"--local --port 1", 0, "n1: 3 records of denied traffic are missing: c\n", "No matching flows found."},
		{"--local -o json", 0, `"isolatedBy":["data/default-deny"],"count":1}` + "\n", ""},
		{"--local -o wide", 0, "; recorded by n1\n", ""},
		{`--asked {"last":5}`, 0, "\n{", ""},
		{`--asked {"newer":5}`, 2, "", "unknown field"},
		{"--local --from a/b=,,", 2, "", "--from a/b=,,"},
		{"--local --verdict dropped", 2, "", "--verdict dropped: must be allowed or denied"},
		{"--local --port http", 2, "", "must be a number from 1 to 65535"},
		{"--local --protocol tpc", 2, "", "protocol tpc: use TCP, UDP, SCTP, ICMP, ICMPv6 or a number up to 255"},
		{"--local --from a/b/c", 2, "", "--from a/b/c: the kind must be"},
		{"--local --last -3", 2, "", "invalid number of records -3"},
		{"--local --since -5m", 2, "", "--since -5m0s: must be a positive duration such as 10m"},
		{"--local -o table", 2, "", "must be compact, wide or json"},
	} {
		code, stdout, stderr := runKith(t, append([]string{"flows", "--socket", socket}, strings.Fields(tt.args)...)...)
		if code != tt.code || !strings.Contains(stdout, tt.stdout) || !strings.Contains(stderr, tt.stderr) {
			t.Errorf("%s: code %d, want %d\nstdout:\n%s\nstderr:\n%s", tt.args, code, tt.code, stdout, stderr)
		}
	}
	for args, want := range map[string]bool{"--port 5432": true, "--protocol 6": true, "--protocol udp": false, "--port 5433": false, "--port 5432 --not": false, "--since 1s": false, "--workload Deployment/web": false, "--verdict allowed": false, "--verdict denied": true} {
		if _, stdout, _ := runKith(t, append([]string{"flows", "--local", "--socket", socket}, strings.Fields(args)...)...); strings.Contains(stdout, "→") != want {
			t.Errorf("%s: got %q, want a record: %t", args, stdout, want)
		}
	}
	if code, _, stderr := runKith(t, "flows", "--local", "--socket", "/nowhere"); code != exitNotReady || !strings.Contains(stderr, "cannot reach the agent") {
		t.Errorf("without an agent: got code %d, %s", code, stderr)
	}
}

func TestFlowsShowsResetsOrSaysThatTheAgentIsTooOld(t *testing.T) {
	sent := deniedRecord(7, "n1")
	sent.Verdict, sent.ResetCause = flow.Reset, "pod-deleted"
	sent.Decision = nil
	current := startFakeAgent(t, stream.Handler(func(_ context.Context, q flow.Query, send func([]flow.Record) error) error {
		if q.Resets {
			return send([]flow.Record{sent})
		}
		return nil
	}).ServeHTTP)
	const line = "shop/web → data/db-0:5432 TCP  reset sent to the server: pod-deleted\n"
	for _, tt := range []struct {
		socket, args   string
		code           int
		stdout, stderr string
	}{
		{current, "--resets", 0, line, ""},
		{current, "--resets --not -l app=other", 0, line, ""},
		{current, "--resets -o json", 0, `"resetCause":"pod-deleted"`, ""},
		{current, "--resets --denied", 2, "", "--resets cannot be combined with"},
		{current, "--verdict reset", 2, "", "use kith flows --resets"},
		{current, "top --resets", 2, "", "unknown flag"},
	} {
		code, stdout, stderr := runKith(t, strings.Fields("flows "+tt.args+" --local --socket "+tt.socket)...)
		if code != tt.code || !strings.Contains(stdout, tt.stdout) || !strings.Contains(stderr, tt.stderr) || strings.Contains(stderr, "No matching") {
			t.Errorf("%s: code %d, want %d\nstdout:\n%s\nstderr:\n%s", tt.args, code, tt.code, stdout, stderr)
		}
	}
}

// TestFollowExitsCleanlyOnInterruptOrDisconnect checks that `kith flows --follow` exits without an error on Ctrl-C. The
// relay process (`kith flows --asked`) in the agent's container must also exit cleanly when the remote CLI disconnects.
func TestFollowExitsCleanlyOnInterruptOrDisconnect(t *testing.T) {
	socket := startFakeAgent(t, flowStreamHandler(deniedRecord(7, "n1")))
	ctx, cancel := context.WithCancel(t.Context())
	in, end := io.Pipe()
	for name, c := range map[string]struct {
		args []string
		stop func()
	}{
		"Ctrl-C":            {[]string{"flows", "--local", "--follow", "--socket", socket}, cancel},
		"remote disconnect": {[]string{"flows", "--asked", `{"follow":true}`, "--socket", socket}, func() { _ = end.Close() }},
	} {
		var errors bytes.Buffer
		out, lines := io.Pipe()
		code := make(chan int)
		runCtx := ctx
		if name != "Ctrl-C" {
			runCtx = t.Context()
		}
		go func() { code <- console{name: "kith", out: lines, err: &errors, in: in}.run(runCtx, c.args) }()
		for text := make([]byte, 4096); ; {
			if n, err := out.Read(text); err != nil || bytes.Contains(text[:n], []byte("db-0")) {
				break
			}
		}
		go func() { _, _ = io.Copy(io.Discard, out) }()
		c.stop()
		if got := <-code; got != 0 || errors.Len() > 0 {
			t.Errorf("%s: code %d, %s", name, got, &errors)
		}
	}
}

// TestFlowsCommandReportsUnresponsiveNodes checks that the output mentions each node whose agent cannot be queried, and
// that the exit code is then non-zero.
func TestFlowsCommandReportsUnresponsiveNodes(t *testing.T) {
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, map[string]any{
		"/apis/apps/v1/namespaces/kith-system/daemonsets/kith": map[string]any{"spec": map[string]any{"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}}}},
		"/api/v1/namespaces/kith-system/pods":                  corev1.PodList{Items: []corev1.Pod{agentPod("kith-a", "n1", 1, runningState)}},
		"/api/v1/nodes":                                        corev1.NodeList{Items: []corev1.Node{*nodeNamed("n1"), *nodeNamed("n3")}},
	})
	code, _, stderr := runKith(t, "flows", "--kubeconfig", kubeconfig)
	for _, want := range []string{"n1 is not responding: exec in pod kith-a: ", "n3 is not responding: there is no pod of DaemonSet kith-system/kith on this node"} {
		if code != exitNotReady || !strings.Contains(stderr, want) {
			t.Errorf("code %d, lacks %q:\n%s", code, want, stderr)
		}
	}
	if _, _, stderr := runKith(t, "flows", "--node", "n[3", "--kubeconfig", kubeconfig); !strings.Contains(stderr, "there is no node n[3 with an agent") {
		t.Error(stderr)
	}
	if _, _, stderr := runKith(t, "flows", "--node", "*3", "--node", "n3", "--kubeconfig", kubeconfig); strings.Contains(stderr, "n1") || strings.Count(stderr, "n3") != 1 {
		t.Errorf("got %q, want only n3, once", stderr)
	}
}

func nodeNamed(name string) *corev1.Node {
	n := &corev1.Node{}
	n.Name = name
	return n
}

// TestFlowsTopSortsByCountAndGroupsWorkloads checks that the most frequent denials come first, and that the pods of a
// workload share a row.
func TestFlowsTopSortsByCountAndGroupsWorkloads(t *testing.T) {
	var all []flow.Record
	for i, pod := range []string{"web-1", "web-2", "web-3"} {
		r := deniedRecord(i, "n1")
		r.Source.Owner = &flow.Owner{Namespace: "shop", Pod: pod, Workload: "Deployment/web"}
		all = append(all, r)
	}
	often, allowed := deniedRecord(9, "n1"), deniedRecord(9, "n1")
	often.Count = 7
	often.Source = flow.Endpoint{Address: netip.MustParseAddr("fd00::1")}
	often.Decision = &flow.Decision{Policy: "no-db"}
	allowed.Verdict, allowed.Count = flow.Allowed, 100
	socket := startFakeAgent(t, flowStreamHandler(append(all, often, allowed, flow.Record{Time: often.Time, Node: "n1", Lost: 3})...))
	for args, want := range map[string]string{
		"":                     `7 \[fd00::1\] data/db-0:5432 TCP/IPv6 \w+ \d+ \S+ denied at ingress by no-db 3 shop/Deployment/web data/db-0:5432 TCP \w+ \d+ \S+ denied at ingress: no rule of data/default-deny allows it`,
		"--most 1":             `7 \S+ data/db-0:5432 TCP/IPv6 \w+ \d+ \S+ denied at ingress by no-db`,
		"--verdict allowed":    `100 shop/web data/db-0:5432 TCP \w+ \d+ \S+ allowed at ingress: .*`,
		"--not --policy no-db": `3 shop/Deployment/web .*`,
	} {
		code, stdout, stderr := runKith(t, append([]string{"flows", "top", "--local", "--socket", socket}, strings.Fields(args)...)...)
		got := strings.Join(strings.Fields(stdout), " ")
		if !regexp.MustCompile(`^COUNT FROM TO PROTOCOL LAST DECISION `+want+`$`).MatchString(got) || code != 0 || !strings.Contains(stderr, "3 records are missing") {
			t.Errorf("%s: code %d\n%s%s", args, code, stdout, stderr)
		}
	}
	if _, stdout, _ := runKith(t, "flows", "top", "--local", "--socket", socket, "-o", "json", "--policy", "nothing"); stdout != "[]\n" {
		t.Errorf("without matching records: got %q, want an empty JSON list", stdout)
	}
}
