//go:build e2e

package e2e

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSysdumpHasNodeStateButNoSecrets checks that the archive of `kith sysdump` has each node's state and none of the
// cluster's keys, even if one agent is unresponsive.
//
//kith:ci
func TestSysdumpHasNodeStateButNoSecrets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	secrets := collectSecrets(ctx, t)
	program := sharedCluster.CLI.Path
	all := runSysdump(ctx, t, program, "--request-timeout=2m")
	if all["missing.txt"] != "Nothing is missing.\n" {
		t.Errorf("missing:\n%s", all["missing.txt"])
	}
	all["archive with a stopped agent"] = sysdumpWithStoppedAgent(ctx, t, program, sharedCluster.Members[2].Name)
	for _, n := range sharedCluster.Members {
		for file, want := range map[string]string{
			"table.txt": "table inet kith {", "peers.txt": "lane 1 peer ", "links.txt": " kith0: ", "routes.txt": "dev kith", "metrics.txt": "kith_",
			"firewalls.txt": "table inet kith\n  chain ", "settings.txt": "net.ipv4.ip_forward = 1", "log-agent.txt": "node is ready",
			"pods.json": "[", "system.txt": "Linux version", "neighbours.txt": "neighbours", "counters.txt": "Tcp:", "goroutines.txt": "goroutine profile",
		} {
			if text := all["nodes/"+n.Name+"/"+file]; !strings.Contains(text, want) {
				t.Errorf("%s of %s lacks %q:\n%.2000s", file, n.Name, want, text)
			}
		}
	}
	for file, want := range map[string]string{
		"cluster/pods.yaml": "podIP:", "kith/admissionpolicies.yaml": "name: kith-node", "kith/daemonset.yaml": "/kith-agent", "status.txt": sharedCluster.Members[0].Name,
	} {
		if !strings.Contains(all[file], want) {
			t.Errorf("%s lacks %q:\n%.2000s", file, want, all[file])
		}
	}
	token := regexp.MustCompile(`eyJ[A-Za-z0-9_-]{20,}\.`) // matches a service account token (JWT)
	for name, text := range all {
		for secret, description := range secrets {
			if strings.Contains(text, secret) {
				t.Errorf("%s contains %s", name, description)
			}
		}
		if token.MatchString(text) {
			t.Errorf("%s contains a service account token", name)
		}
	}
}

// sysdumpWithStoppedAgent returns the concatenated contents of an archive that was created while a node's agent was
// stopped.
func sysdumpWithStoppedAgent(ctx context.Context, t *testing.T, program, node string) string {
	t.Helper()
	if err := sharedCluster.Signal(node, "kith-agent", unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := sharedCluster.Signal(node, "kith-agent", unix.SIGCONT); err != nil {
			t.Error(err)
		}
	}()
	all := runSysdump(ctx, t, program, "--request-timeout=10s")
	if !strings.Contains(all["missing.txt"], node+": agent is not responding: ") || all["nodes/"+node+"/table.txt"] != "" {
		t.Errorf("missing.txt does not report that %s is unresponsive:\n%s", node, all["missing.txt"])
	}
	if all["nodes/"+sharedCluster.Members[0].Name+"/table.txt"] == "" || all["nodes/"+node+"/log-agent.txt"] == "" {
		t.Error("the archive also lacks data that does not come from the stopped agent")
	}
	var text strings.Builder
	for _, one := range all {
		text.WriteString(one)
	}
	return text.String()
}

// runSysdump runs kith sysdump and returns the archive's files by name.
func runSysdump(ctx context.Context, t *testing.T, program string, more ...string) map[string]string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "sysdump.tar.gz")
	cmd := exec.CommandContext(ctx, program, append([]string{"sysdump", "--kubeconfig", sharedCluster.Kubeconfig(), "--file", file}, more...)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if out, err := cmd.Output(); err != nil || string(out) != file+"\n" {
		t.Fatalf("%v: %s\n%s", err, out, &stderr)
	}
	packed, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = packed.Close() }()
	unzipped, err := gzip.NewReader(packed)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for r := tar.NewReader(unzipped); ; {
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

// collectSecrets returns all private, preshared and gossip keys of the cluster in every likely encoding, each mapped to
// a description.
func collectSecrets(ctx context.Context, t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	add := func(description, text string) {
		t.Helper()
		raw, err := base64.StdEncoding.DecodeString(text)
		if err != nil || len(raw) != 32 {
			t.Fatalf("%s: %d bytes, %v", description, len(raw), err)
		}
		for _, variant := range []string{string(raw), text, strings.TrimRight(text, "="), base64.RawURLEncoding.EncodeToString(raw), hex.EncodeToString(raw),
			strings.ToUpper(hex.EncodeToString(raw)), base64.StdEncoding.EncodeToString([]byte(text))} {
			all[variant] = description
		}
	}
	text, err := base64.StdEncoding.DecodeString(kubectl(ctx, t, "-n", "kith-system", "get", "secret", "kith-gossip", "-o", "jsonpath={.data.key}"))
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range strings.Fields(string(text)) {
		add("a gossip key", key)
	}
	preshared := regexp.MustCompile(`"Key":"([^"]+)"`)
	for _, n := range sharedCluster.Members {
		read := func(file string) string {
			out, err := sharedCluster.ExecOutput(n.Name, "cat", "/var/lib/kith/"+file)
			if err != nil {
				t.Fatal(err)
			}
			return string(out)
		}
		add("the signing key of "+n.Name, strings.Fields(read("signing.key"))[0])
		for _, key := range strings.Fields(read("wireguard.keys"))[1:3] {
			add("a WireGuard key of "+n.Name, key)
		}
		found := preshared.FindAllStringSubmatch(read("preshared"), -1)
		if len(found) == 0 {
			t.Errorf("%s has no preshared keys", n.Name)
		}
		for _, key := range found {
			add("a preshared key of "+n.Name, key[1])
		}
	}
	return all
}
