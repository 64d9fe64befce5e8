package cli

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// secretMarker is placed in every field that must not appear in an archive.
const secretMarker = "hunter2"

// unpackArchive returns the contents of an archive's files by name, without the top-level directory.
func unpackArchive(t *testing.T, path string) map[string]string {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	zip, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for r := tar.NewReader(zip); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return all
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		_, name, _ := strings.Cut(header.Name, "/")
		all[name] = string(text)
	}
}

// objectWithSecrets returns an API object with secrets in its annotations and managed fields, plus the given top-level
// fields.
func objectWithSecrets(name string, fields map[string]any) map[string]any {
	o := map[string]any{"metadata": map[string]any{
		"name": name, "namespace": "shop", "labels": map[string]any{"app": name},
		"annotations": map[string]any{
			"kubectl.kubernetes.io/last-applied-configuration": `{"env":"` + secretMarker + `"}`, "example.com/token": secretMarker, "kith.network/claim": "c"},
		"managedFields": []any{map[string]any{"manager": secretMarker}},
	}}
	maps.Copy(o, fields)
	return o
}

func listOf(version, kind string, items ...map[string]any) map[string]any {
	return map[string]any{"apiVersion": version, "kind": kind + "List", "items": items}
}

// clusterWithSecrets returns the API responses of a two-node cluster whose objects contain secretMarker in many fields.
// Node n2 has no agent, and the agent on n1 does not respond.
func clusterWithSecrets() map[string]any {
	env := []any{map[string]any{"name": "PASSWORD", "value": secretMarker}}
	containers := []any{map[string]any{"name": "c", "image": "x", "env": env, "command": []any{"run", "--token=" + secretMarker},
		"ports": []any{map[string]any{"name": "web", "containerPort": 80}}}}
	spec := map[string]any{"nodeName": "n1", "containers": containers, "volumes": []any{map[string]any{"name": secretMarker}}}
	ours := map[string]any{"name": "agent", "env": env, "args": []any{"--config=/etc/kith/kith.yaml"}}
	set := objectWithSecrets("kith", map[string]any{"spec": map[string]any{"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}},
		"template": map[string]any{"spec": map[string]any{"containers": []any{ours}, "volumes": []any{map[string]any{"name": secretMarker}}}}}})
	agent := objectWithSecrets("kith-a", map[string]any{"spec": map[string]any{"nodeName": "n1", "containers": []any{ours}},
		"status": map[string]any{"phase": "Running", "containerStatuses": []any{
			map[string]any{"name": "agent", "restartCount": 1, "state": map[string]any{"running": map[string]any{}}}}}})
	const own = "/namespaces/kith-system"
	return map[string]any{
		"/apis/apps/v1" + own + "/daemonsets/kith": set,
		"/apis/apps/v1" + own + "/daemonsets":      listOf("apps/v1", "DaemonSet", set),
		"/api/v1" + own + "/pods":                  listOf("v1", "Pod", agent),
		"/api/v1" + own + "/pods/kith-a/log":       "node enforces and serves pods",
		"/api/v1" + own + "/configmaps": listOf("v1", "ConfigMap", objectWithSecrets("kith", map[string]any{"data": map[string]any{"kith.yaml": "masquerade: true"}}),
			objectWithSecrets("kith-others", map[string]any{"data": map[string]any{"x": secretMarker}})),
		"/api/v1" + own + "/secrets": listOf("v1", "Secret", objectWithSecrets("kith-gossip", map[string]any{"data": secretMarker})),
		"/api/v1/secrets":            listOf("v1", "Secret", objectWithSecrets("other", map[string]any{"data": secretMarker})),
		"/api/v1/namespaces":         listOf("v1", "Namespace", map[string]any{"metadata": map[string]any{"name": "shop", "annotations": map[string]any{"x": secretMarker}}}),
		"/api/v1/nodes": listOf("v1", "Node", objectWithSecrets("n1", nil), objectWithSecrets("n2", map[string]any{"spec": map[string]any{"providerID": secretMarker,
			"podCIDR": "10.1.2.0/24"}})),
		"/api/v1/pods": listOf("v1", "Pod", agent, objectWithSecrets("web", map[string]any{"spec": spec, "status": map[string]any{"phase": "Running", "podIP": "10.1.1.5",
			"containerStatuses": []any{map[string]any{"state": map[string]any{"terminated": map[string]any{"message": secretMarker}}}}}})),
		"/apis/networking.k8s.io/v1/networkpolicies": listOf("networking.k8s.io/v1", "NetworkPolicy",
			objectWithSecrets("closed", map[string]any{"spec": map[string]any{"podSelector": map[string]any{"matchLabels": map[string]any{"app": "web"}}}})),
	}
}

// TestSysdumpOmitsSecrets checks that the archive has the cluster's state but no secrets, and that missing items are
// listed in the archive and on the terminal.
func TestSysdumpOmitsSecrets(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out.tar.gz")
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, clusterWithSecrets())
	code, stdout, stderr := runKith(t, "sysdump", "--file", file, "--kubeconfig", kubeconfig)
	if code != exitReady || stdout != file+"\n" {
		t.Fatalf("code %d, stdout %q\n%s", code, stdout, stderr)
	}
	all := unpackArchive(t, file)
	for name, text := range all {
		if strings.Contains(text, secretMarker) {
			t.Errorf("%s has a secret:\n%s", name, text)
		}
	}
	for name, want := range map[string]string{
		"README.txt": "missing.txt", "status.txt": "n2 is not responding", "versions.txt": "kith", "status.json": `"node": "n1"`, "status-matrix.txt": "",
		"nodes/n1/log-agent.txt": "node enforces", "nodes/n1/log-agent-previous.txt": "node enforces", "nodes/n1/log-wireguard-standby.txt": "node enforces",
		"cluster/pods.yaml": "podIP: 10.1.1.5", "cluster/nodes.yaml": "podCIDR: 10.1.2.0/24", "cluster/networkpolicies.yaml": "podSelector:",
		"kith/configmap.yaml": "masquerade: true", "kith/daemonset.yaml": "--config=/etc/kith/kith.yaml",
		"missing.txt": "cluster/services: missing RBAC permission: list services",
	} {
		if text, ok := all[name]; !ok || !strings.Contains(text, want) {
			t.Errorf("%s lacks %q:\n%s", name, want, text)
		}
	}
	for _, want := range []string{"n1: agent is not responding: exec in pod kith-a", "n2: agent is not responding: there is no pod of DaemonSet"} {
		if !strings.Contains(all["missing.txt"], want) || !strings.Contains(stderr, want) {
			t.Errorf("missing.txt or stderr lacks %q:\n%s", want, stderr)
		}
	}
	manifestDir := t.TempDir()
	for name, text := range all {
		if name, ok := strings.CutPrefix(name, "cluster/"); ok {
			if err := os.WriteFile(filepath.Join(manifestDir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	if code, stdout, stderr := runKith(t, "policy", "matrix", "-f", manifestDir, "-n", "shop"); code != 0 || !strings.Contains(stdout, "web") {
		t.Errorf("kith policy matrix cannot read the archived objects: code %d\n%s%s", code, stdout, stderr)
	}
	if code, _, stderr := runKith(t, "sysdump", "--file", file, "--kubeconfig", kubeconfig); code == exitReady || len(unpackArchive(t, file)) != len(all) {
		t.Errorf("an existing file was overwritten: %s", stderr)
	}
}

// TestSysdumpIgnoresLogOfRemovedContainer checks the log of a restarted container's previous instance. If the kubelet
// no longer has that log, it is not reported as missing. If reading it is forbidden, it is.
func TestSysdumpIgnoresLogOfRemovedContainer(t *testing.T) {
	responses := clusterWithSecrets()
	delete(responses, "/api/v1/namespaces/kith-system/pods/kith-a/log")
	for status, missed := range map[int]bool{http.StatusBadRequest: false, http.StatusForbidden: true} {
		file := filepath.Join(t.TempDir(), "out.tar.gz")
		runKith(t, "sysdump", "--file", file, "--kubeconfig", fakeAPIServer(t, status, responses))
		if missing := unpackArchive(t, file)["missing.txt"]; strings.Contains(missing, "log-agent-previous:") != missed || !strings.Contains(missing, "log-agent:") {
			t.Errorf("with status %d, missing is:\n%s", status, missing)
		}
	}
}

// TestSysdumpLocalCollectsFromAgentSocket checks that --local needs only the agent, and that no archive is left if
// nothing can be collected.
func TestSysdumpLocalCollectsFromAgentSocket(t *testing.T) {
	record := flow.Record{Time: time.Unix(1, 0), Node: "n1", Verdict: flow.Denied, Protocol: "TCP"}
	flows := stream.Handler(func(_ context.Context, _ flow.Query, send func([]flow.Record) error) error {
		return send([]flow.Record{record})
	})
	socket := startFakeAgent(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case agentapi.StatusPath:
			_ = json.NewEncoder(w).Encode(healthyReport("n1"))
		case agentapi.InventoryPath:
			_ = json.NewEncoder(w).Encode(agentapi.Inventory{Files: []agentapi.InventoryFile{{Name: "table.txt", Text: "table inet kith"},
				{Name: "links.txt", MissingReason: "broken"}}})
		default:
			flows.ServeHTTP(w, r)
		}
	})
	file := filepath.Join(t.TempDir(), "out.tar.gz")
	code, stdout, stderr := runKith(t, "sysdump", "--local", "--socket", socket, "--file", file)
	if code != exitReady || stdout != file+"\n" {
		t.Fatalf("code %d\n%s%s", code, stdout, stderr)
	}
	all := unpackArchive(t, file)
	want := []string{"README.txt", "missing.txt", "nodes/n1/flows.json", "nodes/n1/table.txt", "status-matrix.txt", "status.json", "status.txt", "versions.txt"}
	if got := slices.Sorted(maps.Keys(all)); !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
	if all["missing.txt"] != "n1: links.txt: broken\n" || !strings.Contains(all["nodes/n1/flows.json"], `"denied"`) {
		t.Errorf("missing %s, flows %s", all["missing.txt"], all["nodes/n1/flows.json"])
	}
	none := filepath.Join(t.TempDir(), "none.tar.gz")
	code, _, stderr = runKith(t, "sysdump", "--kubeconfig", fakeAPIServer(t, http.StatusServiceUnavailable, nil), "--file", none)
	if _, err := os.Stat(none); code != exitNotReady || err == nil || !strings.Contains(stderr, "nothing could be collected: on a node, kith sysdump --local") {
		t.Errorf("code %d, %v\n%s", code, err, stderr)
	}
}
