package plugin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/kithnet/kith/cni"
)

// Environment variables for the fake delegates. callLogEnv names the file in which they log their calls.
// failingCallsEnv lists the calls that fail, as in "kith-portmap ADD,kith-portmap DEL".
const (
	callLogEnv      = "KITH_TEST_CALLS"
	failingCallsEnv = "KITH_TEST_FAIL"
	// hangSocketEnv is the environment variable with the path of a Unix socket. If it is set, a fake delegate's ADD
	// connects to the socket and blocks reading from it.
	hangSocketEnv = "KITH_TEST_HANG"
)

// runFakeDelegate acts as kith-portmap or kith-bandwidth without touching the kernel. Its ADD appends an interface with
// the delegate's name to the result.
func runFakeDelegate(name string) {
	do := func(args *skel.CmdArgs) error {
		var conf types.NetConf
		if err := errors.Join(json.Unmarshal(args.StdinData, &conf), version.ParsePrevResult(&conf)); err != nil {
			return err
		}
		call := name + " " + os.Getenv("CNI_COMMAND")
		if err := logCall(call, args.StdinData, conf.PrevResult); err != nil {
			return err
		}
		if strings.Contains(os.Getenv(failingCallsEnv), call) {
			return errors.New(name + " is broken")
		}
		if os.Getenv("CNI_COMMAND") != "ADD" {
			return nil
		}
		if socket := os.Getenv(hangSocketEnv); socket != "" {
			return blockOnSocket(socket)
		}
		result, err := types100.NewResultFromResult(conf.PrevResult)
		if err != nil {
			return err
		}
		result.Interfaces = append(result.Interfaces, &types100.Interface{Name: name})
		return types.PrintResult(result, conf.CNIVersion)
	}
	skel.PluginMainFuncs(skel.CNIFuncs{Add: do, Del: do, Check: do}, version.All, name)
}

func blockOnSocket(socket string) error {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

// logCall appends a call to the call log, with the number of interfaces in prevResult (-1 without one) and the number
// of runtimeConfig entries.
func logCall(call string, stdin []byte, prev types.Result) error {
	interfaces := -1
	if prev != nil {
		result, err := types100.NewResultFromResult(prev)
		if err != nil {
			return err
		}
		interfaces = len(result.Interfaces)
	}
	var conf struct{ RuntimeConfig map[string]json.RawMessage }
	if err := json.Unmarshal(stdin, &conf); err != nil {
		return err
	}
	file, err := os.OpenFile(os.Getenv(callLogEnv), os.O_APPEND|os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "%s after %d with %d\n", call, interfaces, len(conf.RuntimeConfig))
	return errors.Join(err, file.Close())
}

// startFakeAgent serves the agent's CNI API on socket, and appends each call to the call log.
func startFakeAgent(t *testing.T, socket string) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var call cni.Call
		if err := json.NewDecoder(r.Body).Decode(&call); err != nil {
			t.Error(err)
		}
		req, err := call.Parse()
		if err != nil {
			t.Error(err)
		}
		file, err := os.OpenFile(os.Getenv(callLogEnv), os.O_APPEND|os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			t.Error(err)
		}
		_, _ = fmt.Fprintln(file, "agent", call.Command)
		_ = file.Close()
		if call.Command == cni.CommandAdd {
			_ = json.NewEncoder(w).Encode(cni.Result(cni.NewAttachment(req, 1420), req.Config.PrevResult))
		}
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
}

// newDelegateFixture returns a CNI runtime and the agent's real conflist, backed by a fake agent and fake delegates.
// The returned function calls reads and clears the log of the fakes' calls.
func newDelegateFixture(t *testing.T) (runtime *libcni.CNIConfig, list *libcni.NetworkConfigList, calls func() string) {
	t.Helper()
	file, bin, socket := filepath.Join(t.TempDir(), "calls"), newPluginDir(t), filepath.Join(t.TempDir(), "agent.sock")
	t.Setenv(callLogEnv, file)
	// The sandbox does not exist, and nothing is created in it, so skip skel's check of the namespace.
	t.Setenv("CNI_NETNS_OVERRIDE", "true")
	startFakeAgent(t, socket)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{cni.Portmap, cni.Bandwidth} {
		if err := os.Symlink(self, filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	list = agentConfList(t, socket)
	list.DisableCheck = false
	return libcni.NewCNIConfigWithCacheDir([]string{bin}, t.TempDir(), nil), list, func() string {
		text, _ := os.ReadFile(file)
		_ = os.Remove(file)
		return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "; ")
	}
}

// podWithPortAndBandwidth returns the runtime configuration of a pod with a host port and a bandwidth limit.
func podWithPortAndBandwidth(id string) *libcni.RuntimeConf {
	conf := newRuntimeConf(id, "/run/netns/unused")
	conf.CapabilityArgs = map[string]any{
		"portMappings": []map[string]any{{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}},
		"bandwidth":    map[string]any{"ingressRate": 1000000, "ingressBurst": 1000000},
	}
	return conf
}

// TestDelegatesRunOnlyForPodsThatNeedThem checks that no delegate runs for a pod without host ports or bandwidth
// limits, even if the runtime passes empty values for them. For other pods, the delegates run in the order of a plugin
// chain.
func TestDelegatesRunOnlyForPodsThatNeedThem(t *testing.T) {
	runtime, list, calls := newDelegateFixture(t)
	none := newRuntimeConf("none", "/run/netns/unused")
	none.CapabilityArgs = map[string]any{"portMappings": []any{}, "bandwidth": map[string]any{"ingressRate": 0}}
	ports := podWithPortAndBandwidth("ports")
	delete(ports.CapabilityArgs, "bandwidth")
	for _, pod := range []struct {
		conf *libcni.RuntimeConf
		want string
	}{
		{newRuntimeConf("plain", "/run/netns/unused"), "agent ADD; agent CHECK; agent DEL"},
		{none, "agent ADD; agent CHECK; agent DEL"},
		{ports, "agent ADD; kith-portmap ADD after 2 with 1; agent CHECK; kith-portmap CHECK after 3 with 1; " +
			"kith-portmap DEL after 3 with 1; agent DEL"},
		{podWithPortAndBandwidth("both"), "agent ADD; kith-portmap ADD after 2 with 1; kith-bandwidth ADD after 3 with 1; " +
			"agent CHECK; kith-portmap CHECK after 4 with 1; kith-bandwidth CHECK after 4 with 1; " +
			"kith-bandwidth DEL after 4 with 1; kith-portmap DEL after 4 with 1; agent DEL"},
	} {
		if _, err := runtime.AddNetworkList(t.Context(), list, pod.conf); err != nil {
			t.Fatalf("%s: ADD: %v", pod.conf.ContainerID, err)
		}
		if err := runtime.CheckNetworkList(t.Context(), list, pod.conf); err != nil {
			t.Errorf("%s: CHECK: %v", pod.conf.ContainerID, err)
		}
		if err := runtime.DelNetworkList(t.Context(), list, pod.conf); err != nil {
			t.Errorf("%s: DEL: %v", pod.conf.ContainerID, err)
		}
		if got := calls(); got != pod.want {
			t.Errorf("%s: got calls\n%s, want\n%s", pod.conf.ContainerID, got, pod.want)
		}
	}
	if err := runtime.GetStatusNetworkList(t.Context(), list); err != nil {
		t.Error(err)
	}
	list.DisableGC = false
	if err := runtime.GCNetworkList(t.Context(), list, &libcni.GCArgs{}); err != nil {
		t.Error(err)
	}
	if got, want := calls(), "agent STATUS; agent GC"; got != want {
		t.Errorf("got calls %s, want %s", got, want)
	}
}

// TestDelegateFailureReleasesAttachment checks that the agent receives DEL whichever delegate call fails. A delegate's
// DEL failure is ignored after a failed ADD, and reported after a successful one.
func TestDelegateFailureReleasesAttachment(t *testing.T) {
	runtime, list, calls := newDelegateFixture(t)
	steps := []struct{ failingCalls, wantAddErr, wantDelErr, wantCalls string }{
		{"kith-portmap ADD,kith-portmap DEL", "host ports (kith-portmap); kith-portmap is broken", "",
			"agent ADD; kith-portmap ADD after 2 with 1; kith-portmap DEL after 2 with 1; agent DEL; " +
				"kith-bandwidth DEL after -1 with 1; kith-portmap DEL after -1 with 1; agent DEL"},
		{"kith-bandwidth ADD", "bandwidth limits (kith-bandwidth); kith-bandwidth is broken: the kernel needs ifb", "",
			"agent ADD; kith-portmap ADD after 2 with 1; kith-bandwidth ADD after 3 with 1; kith-bandwidth DEL after 3 with 1; " +
				"kith-portmap DEL after 3 with 1; agent DEL; " +
				"kith-bandwidth DEL after -1 with 1; kith-portmap DEL after -1 with 1; agent DEL"},
		{"kith-portmap DEL", "", "host ports (kith-portmap); kith-portmap is broken",
			"agent ADD; kith-portmap ADD after 2 with 1; kith-bandwidth ADD after 3 with 1; " +
				"kith-bandwidth DEL after 4 with 1; kith-portmap DEL after 4 with 1; agent DEL"},
	}
	for i, step := range steps {
		pod := podWithPortAndBandwidth(fmt.Sprint("pod", i))
		t.Setenv(failingCallsEnv, step.failingCalls)
		_, add := runtime.AddNetworkList(t.Context(), list, pod)
		del := runtime.DelNetworkList(t.Context(), list, pod)
		for _, got := range []struct {
			err  error
			want string
		}{{add, step.wantAddErr}, {del, step.wantDelErr}} {
			if (got.err == nil) != (got.want == "") || got.err != nil && !strings.Contains(got.err.Error(), got.want) {
				t.Errorf("%s: got %v, want %q", step.failingCalls, got.err, got.want)
			}
		}
		if got := calls(); got != step.wantCalls {
			t.Errorf("%s: got calls\n%s, want\n%s", step.failingCalls, got, step.wantCalls)
		}
	}
}

// TestDelegateIsKilledWithPlugin checks that a delegate dies when the runtime times out and kills kith-cni. The runtime
// then sends DEL, so rules that a surviving delegate added later would leak.
func TestDelegateIsKilledWithPlugin(t *testing.T) {
	runtime, list, _ := newDelegateFixture(t)
	socket := filepath.Join(t.TempDir(), "hang.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	t.Setenv(hangSocketEnv, socket)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := runtime.AddNetworkList(ctx, list, podWithPortAndBandwidth("slow"))
		done <- err
		_ = l.Close()
	}()
	conn, err := l.Accept()
	if err != nil {
		t.Fatalf("ADD ended before the delegate ran: %v", <-done)
	}
	cancel()
	// The connection closes only when the delegate exits. The deadline just keeps the test from hanging.
	if err := conn.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the delegate outlived kith-cni: got %v, want EOF", err)
	}
	_ = conn.Close()
	if err := <-done; err == nil {
		t.Error("ADD succeeded")
	}
}
