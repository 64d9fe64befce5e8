//go:build e2e

package e2e

import (
	"context"
	"errors"
	"io"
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

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/reach"
)

const denyServerIngressPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: confirm}
spec: {podSelector: {matchLabels: {app: server}}, policyTypes: [Ingress]}
`

// TestAppliedPolicyExpiresUnlessConfirmed checks that `kith policy apply` enforces a policy for a trial period, and
// lists the connections that the policy denies. Because there are denials, --yes-if-quiet must not keep the policy.
// After the trial expires, a previously open connection still works. Once the operator confirms, the policy stays.
// A declined update restores it at once.
func TestAppliedPolicyExpiresUnlessConfirmed(t *testing.T) {
	runInParallel(t, mostlyIdle)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), "delete", "namespace", "confirm", "--ignore-not-found", "--wait=false"); err != nil {
			t.Error(err)
		}
	})
	known, namespaces, port := watchPodNetns(ctx, t), []string{"confirm"}, reach.Port{Number: 8080, Protocol: "TCP"}
	applyPods(ctx, t, namespaceYAML("confirm", "{}")+pausePodYAML("confirm", "server", "{app: server}", 0, "[]")+pausePodYAML("confirm", "client", "{app: client}", 1, "[]"), namespaces)
	pods := known.serveInNamespaces(ctx, t, namespaces, []reach.Port{port})
	client, server := pods[0], pods[1]
	file := filepath.Join(t.TempDir(), "closed.yaml")
	if err := os.WriteFile(file, []byte(denyServerIngressPolicy), 0o600); err != nil {
		t.Fatal(err)
	}
	program := sharedCluster.CLI.Path
	apply := func(answer string, args ...string) (code int, output string) {
		cmd := exec.CommandContext(ctx, program, append([]string{"policy", "apply", "-f", file, basics.RequestTimeout}, args...)...)
		cmd.Env, cmd.Stdin = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig()), strings.NewReader(answer)
		out, err := cmd.CombinedOutput()
		if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
			t.Error(err)
		}
		return cmd.ProcessState.ExitCode(), string(out)
	}
	// The policy allows the opposite direction, which serves as a control: if the control times out too, the machine is
	// just slow, and a timeout does not prove a denial.
	guarded, control := reach.Path{From: client, To: server, Port: port}, reach.Path{From: server, To: client, Port: port}
	await := func(when string, want ...string) {
		t.Helper()
		for until := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) {
			stopped := reach.Unreachable([]reach.Path{guarded, control}, 3*time.Second)
			if slices.Equal(stopped, want) {
				return
			}
			if time.Now().After(until) {
				t.Fatalf("%s: no response on %q, want %q", when, stopped, want)
			}
		}
	}
	await("without a policy")
	echo := openEchoConnection(t, client, server)
	echo("before the policy")
	var trial sync.WaitGroup
	defer trial.Wait()
	trial.Go(func() {
		if code, output := apply("", "--confirm", "25s", "--yes-if-quiet"); code != 1 || !strings.Contains(output, "confirm/client → confirm/server:8080") || !strings.Contains(output, "Not kept.") {
			t.Errorf("unconfirmed kith policy apply: got exit code %d, want 1 and the denied connection:\n%s", code, output)
		}
	})
	// This wait stops connecting at the first denial, which may happen before the command has started to stream flow
	// records.
	await("on trial", guarded.String())
	trial.Wait()
	await("expired")
	echo("after the policy expired")
	if code, output := apply("y\n"); code != 0 {
		t.Errorf("confirmed kith policy apply: got exit code %d, want 0:\n%s", code, output)
	}
	await("kept", guarded.String())
	// A declined update must end long before its expiry time.
	if err := os.WriteFile(file, []byte(strings.Replace(denyServerIngressPolicy, "policyTypes:", "ingress: [{}], policyTypes:", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, output := apply("n\n", "--confirm", "1h"); code != 1 || !strings.Contains(output, "Not kept.") {
		t.Errorf("declined kith policy apply: got exit code %d, want 1:\n%s", code, output)
	}
	await("declined", guarded.String())
	if names := kubectl(ctx, t, "-n", "confirm", "get", "networkpolicies", "-o", "name"); strings.Contains(names, "-trial") {
		t.Errorf("the declined trial left the policies %s", names)
	}
	if left := kubectl(ctx, t, "-n", "confirm", "get", "networkpolicy", "closed", "-o", "jsonpath={.metadata.annotations}"); strings.Contains(left, "enforce-") {
		t.Errorf("the confirmed policy still has the annotations %s", left)
	}
}

// openEchoConnection opens a TCP connection between two pods. The returned function sends a text over the connection
// and checks that the text is echoed.
func openEchoConnection(t *testing.T, client, server reach.Pod) (echo func(text string)) {
	t.Helper()
	must := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("the open connection: %s: %v", what, err)
		}
	}
	address := netip.AddrPortFrom(server.Address, 8081).String()
	var listener net.Listener
	var clientConn net.Conn
	must("listen", server.InNetns(func() (err error) {
		listener, err = (&net.ListenConfig{KeepAlive: -1}).Listen(t.Context(), "tcp", address)
		return err
	}))
	defer listener.Close()
	must("connect", client.InNetns(func() (err error) {
		clientConn, err = (&net.Dialer{KeepAlive: -1, Timeout: time.Minute}).Dial("tcp", address)
		return err
	}))
	t.Cleanup(func() { _ = clientConn.Close() })
	serverConn, err := listener.Accept()
	must("accept", err)
	t.Cleanup(func() { _ = serverConn.Close() })
	go func() { _, _ = io.Copy(serverConn, struct{ io.Reader }{serverConn}) }()
	return func(text string) {
		t.Helper()
		must(text, clientConn.SetDeadline(time.Now().Add(time.Minute)))
		_, err := io.WriteString(clientConn, text)
		must(text, err)
		_, err = io.ReadFull(clientConn, make([]byte, len(text)))
		must(text, err)
	}
}
