//go:build kernel

package agent

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/agent/staterecovery"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/wireguard/userspace"
	"github.com/kithnet/kith/policy/compile"
)

// agentLab is the node n1, on which a test calls Run as the agent's pod does. The node has wireguard-go, a service
// account and a modelAPIServer.
type agentLab struct {
	*testing.T
	api                  *modelAPIServer
	hasPatchedNodeStatus *atomic.Bool
	patching             *sync.Mutex
}

// inAgentLab runs a top-level test again in a process with new network and mount namespaces, and calls test there. A
// thread's namespace is not enough, because the agent opens sockets on many goroutines and uses fixed paths.
// env has further variables for that process.
func inAgentLab(t *testing.T, test func(agentLab), env ...string) {
	const inside = "KITH_IN_AGENT_LAB"
	if os.Getenv(inside) != "" {
		test(newAgentLab(t))
		return
	}
	t.Parallel() // these tests mostly wait for timers
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(append(os.Environ(), env...), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("run in new namespaces: %v\n%s", err, out)
	}
}

func newAgentLab(t *testing.T) agentLab {
	l := agentLab{t, newPromptAPIServer("v1.36.0"), new(atomic.Bool), new(sync.Mutex)}
	mustDo(t, "reset the sysctls", kithtest.ResetInheritedSysctls())
	for _, dir := range []string{"/var/run", "/var/lib"} {
		mustDo(t, "hide the host's "+dir, unix.Mount("tmpfs", dir, "tmpfs", 0, ""))
	}
	mustDo(t, "create the install directory", os.MkdirAll(installrecord.Dir, 0o700))
	l.addUnderlay()
	l.Setenv("NODE_NAME", "n1")
	l.api.writeNode(t, watch.Added, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"))
	gossipKey := base64.StdEncoding.EncodeToString(make([]byte, 32))
	l.api.write(watch.Added, "secrets", &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"namespace": "kith-system", "name": "kith-gossip"},
		"data":     map[string]any{"key": base64.StdEncoding.EncodeToString([]byte(gossipKey))},
	}})
	l.serveAPI()
	l.background(func(ctx context.Context) error {
		userspace.Run(ctx, compile.Devices[:], slog.New(slog.DiscardHandler))
		return nil
	})
	return l
}

// addUnderlay gives the calling thread's network namespace the node's IP and a default route that leads nowhere.
func (l agentLab) addUnderlay() {
	l.runProgram(`link set lo up
link add eth0 up type veth peer name void
link set void up
address add 192.0.2.1/24 dev eth0
route add default via 192.0.2.254
`, "ip", "-batch", "-")
}

func (l agentLab) runProgram(stdin, program string, args ...string) {
	l.Helper()
	cmd := exec.Command(program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), l.Output()
	mustDo(l, "run "+program, cmd.Run())
}

func (l agentLab) writeFile(name string, content []byte) {
	l.Helper()
	mustDo(l, "create the directory of "+name, os.MkdirAll(filepath.Dir(name), 0o700))
	mustDo(l, "write "+name, os.WriteFile(name, content, 0o600))
}

// background runs a task until stop is called or the test ends.
func (l agentLab) background(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(l.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(ctx); err != nil {
			l.Error(err)
		}
	})
	stop = func() { cancel(); running.Wait() }
	l.Cleanup(stop)
	return stop
}

// serveAPI starts the API server, and puts its address and credentials where a pod has them.
func (l agentLab) serveAPI() {
	server := httptest.NewTLSServer(http.HandlerFunc(l.answerAPIRequest))
	l.Cleanup(server.Close)
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	l.Setenv("KUBERNETES_SERVICE_HOST", host)
	l.Setenv("KUBERNETES_SERVICE_PORT", port)
	const account = "/var/run/secrets/kubernetes.io/serviceaccount/"
	l.writeFile(account+"token", []byte("test"))
	l.writeFile(account+"ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

// answerAPIRequest serves the model's resources, the local Node and the API server's EndpointSlice. It refuses
// all writes except the local Node's annotations, for which a new node waits.
func (l agentLab) answerAPIRequest(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_, isModeled := modelKinds()[path.Base(r.URL.Path)]
	switch {
	case strings.HasSuffix(r.URL.Path, "/endpointslices/kubernetes"):
		_, _ = io.WriteString(w, `{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
			"endpoints": [{"addresses": ["192.0.2.10"]}], "ports": [{"port": 6443}]}`)
	case r.URL.Path == "/api/v1/nodes/n1/status" && r.Method == http.MethodPatch:
		l.hasPatchedNodeStatus.Store(true)
		w.WriteHeader(http.StatusConflict)
	case r.URL.Path == "/api/v1/nodes/n1" && r.Method == http.MethodPatch:
		l.patchAnnotations(r.Body)
		fallthrough
	case r.URL.Path == "/api/v1/nodes/n1" && r.Method == http.MethodGet:
		_, _ = io.WriteString(w, `{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}`)
	case isModeled || r.URL.Path == "/version" || r.URL.Query().Has("watch"):
		if response, err := l.api.RoundTrip(r); err == nil { // it fails only if the client has left
			_, _ = flushingWriter{w}.Write(nil)
			_, _ = io.Copy(flushingWriter{w}, response.Body)
		}
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// patchAnnotations applies a merge patch of annotations to the local Node.
func (l agentLab) patchAnnotations(body io.Reader) {
	var patch metav1.PartialObjectMetadata
	if json.NewDecoder(body).Decode(&patch) != nil { // the agent has stopped
		return
	}
	l.patching.Lock()
	defer l.patching.Unlock()
	var self *unstructured.Unstructured
	l.api.do(func() {
		for _, node := range l.api.objects("nodes") {
			if node.GetName() == "n1" {
				self = node.DeepCopy()
			}
		}
	})
	if self == nil {
		return
	}
	annotations := map[string]string{}
	maps.Copy(annotations, self.GetAnnotations())
	maps.Copy(annotations, patch.Annotations)
	maps.DeleteFunc(annotations, func(_, value string) bool { return value == "" })
	self.SetAnnotations(annotations)
	l.api.write(watch.Modified, "nodes", self)
}

type flushingWriter struct{ w http.ResponseWriter }

func (f flushingWriter) Write(data []byte) (int, error) {
	defer f.w.(http.Flusher).Flush()
	return f.w.Write(data)
}

// addSilentPeer adds the Node n2, which has published a claim with a key generation, but never answers.
func (l agentLab) addSilentPeer(generation uint32) {
	dir := disk.Dir("/var/lib/n2")
	mustDo(l, "create the peer's directory", os.Mkdir(string(dir), 0o700))
	keys, signer, err := staterecovery.LoadKeys(dir)
	mustDo(l, "create the peer's keys", err)
	own := engine.NewOwnClaim(slog.New(slog.DiscardHandler), "n2", dir, signer, keys.SignerFor)
	mustDo(l, "sign the peer's claim", own.Update(func(c *claim.Claim) {
		c.UID, c.Endpoints = "n2", []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:51820")}
		c.Keys, _ = keys.Public()
		c.Generation, c.SettledGeneration = generation, generation
	}))
	_, signed := own.Current()
	node := newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24")
	node.Annotations = map[string]string{
		claim.SigningKeyAnnotation: signer.Public().String(), claim.Annotation: base64.StdEncoding.EncodeToString(signed),
	}
	l.api.writeNode(l.T, watch.Added, node)
}

// options returns the options of an agent whose configuration file has some further lines.
func (l agentLab) options(settings string) Options {
	const file = "/var/run/kith.yaml"
	l.writeFile(file, []byte("wireguard: {implementation: userspace}\ncni: {confDir: /var/run/net.d}\n"+settings))
	cfg, err := config.Load(file)
	mustDo(l, "load the configuration", err)
	return Options{Log: slog.New(slog.NewTextHandler(l.Output(), nil)), Config: cfg, ConfigFile: file, ProcSys: "/proc/sys"}
}

func (l agentLab) startAgent(o Options) (stop func()) {
	return l.background(func(ctx context.Context) error { return Run(ctx, o) })
}

// awaitReport returns the agent's first status for which condition is true.
func (l agentLab) awaitReport(o Options, what string, condition func(agentapi.Report) bool) (report agentapi.Report) {
	l.Helper()
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", o.Config.Socket()) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	kithtest.Eventually(l, what, func() bool {
		response, err := client.Get("http://agent" + agentapi.StatusPath)
		if err != nil {
			return false // the agent does not listen yet
		}
		defer response.Body.Close()
		report = agentapi.Report{}
		mustDo(l, "decode the status", json.NewDecoder(response.Body).Decode(&report))
		return condition(report)
	})
	return report
}

func (l agentLab) awaitCache(o Options, what string, condition func(overlay.Cache) bool) {
	l.Helper()
	kithtest.Eventually(l, "the mesh cache has "+what, func() bool {
		cache, err := disk.Dir(o.Config.StateDir).LoadCache()
		return err == nil && condition(cache)
	})
}
