package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestPolicyMatrixAndCheckOutputsMatchGolden checks the output and exit codes of `kith policy matrix` and `kith policy
// check`.
func TestPolicyMatrixAndCheckOutputsMatchGolden(t *testing.T) {
	tests := []struct{ name, args string }{
		{"matrix", "matrix -f shop.yaml"},
		{"matrix-ports", "matrix -f shop.yaml --ports 8080/TCP,53/UDP,80"},
		{"matrix-narrow", "matrix -f shop.yaml --ports 8080 COLUMNS=40"},
		{"matrix-json", "matrix -f shop.yaml --ports 8080 --from den/thief --from 192.0.2.1 --to shop/app=api -o json"},
		{"matrix-list", "matrix -f shop.yaml --ports 8080 --from shop --to app=coffee -o list"},
		{"matrix-dual", "matrix -f dual.yaml --ports 80"},
		{"matrix-dual-list", "matrix -f dual.yaml --ports 80 -o list"},
		{"matrix-nobody", "matrix -f shop.yaml --from shop/tea"},
		{"matrix-host", "matrix -f shop.yaml --from den/proxy --ports 8080"},
		{"matrix-bad", "matrix -f shop.yaml bad.yaml"},
		{"expect", "matrix -f shop.yaml --expect expected.txt"},
		{"matrix-yaml", "matrix -f shop.yaml --ports 8080 --from den/thief --to shop/app=api -o yaml"},
		{"check-yaml", "check -f itself.yaml --from a/p --to a/p --port 80 -o yaml"},
		{"expect-json", "matrix -f shop.yaml --expect expected.txt -o json"},
		{"matrix-workloads", "matrix -f workloads.yaml --ports 80"},
		{"check-workload", "check -f workloads.yaml --from shop/db --to shop/db --port 80"},
		{"check-twin", "check -f workloads.yaml --from shop/db --to 10.244.0.3 --port 80"},
		{"matrix-service", "matrix -f service.yaml --to 10.96.0.20 --ports 80"},
		{"check-service", "check -f service.yaml --from shop/cli --to 10.96.0.20 --port 80"},
		{"check-service-outside", "check -f service.yaml --from shop/cli --to 192.0.2.10 --port 80"},
		{"check-service-without-pods", "check -f service.yaml --from shop/cli --to fd00::99 --port 80"},
		{"check-deny", "check -f shop.yaml --from den/thief --to shop/api --port 8080/TCP"},
		{"check-allow", "check -f shop.yaml --from shop/coffee-1 --to shop/api --port 8080"},
		{"check-json", "check -f shop.yaml --from shop/coffee-2 --to 10.244.1.6 --port 81 -o json"},
		{"check-address", "check -f shop.yaml --from 203.0.113.7 --to shop/api --port 8080"},
		{"check-node-local", "check -f shop.yaml --from den/thief --to 169.254.20.10 --port 53/TCP"},
		{"check-node", "check -f shop.yaml --from 192.0.2.1 --to shop/api --port 8080"},
		{"check-families", "check -f dual.yaml --from default/a --to default/b --port 80"},
		{"check-itself", "check -f itself.yaml --from a/p --to a/p --port 80"},
		{"check-itself-json", "check -f itself.yaml --from a/p --to a/p --port 80 -o json"},
		{"check-no-family", "check -f dual.yaml --from 10.0.0.1 --to default/six --port 80"},
		{"check-nobody", "check -f shop.yaml --from shop/coffee --to shop/api --port 80"},
	}
	dir, err := filepath.Abs("testdata/offline")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(dir, tt.name+".golden")
			t.Chdir(dir)
			args, columns, narrow := strings.Cut(tt.args, " COLUMNS=")
			if !narrow {
				columns = "100"
			}
			t.Setenv("COLUMNS", columns)
			code, stdout, stderr := runKith(t, append([]string{"policy"}, strings.Fields(args)...)...)
			checkGolden(t, path, []byte(fmt.Sprintf("$ kith policy %s\n%s%sexit %d\n", args, stderr, stdout, code)))
		})
	}
}

// TestMatrixOutputIsAcceptedAsExpectFile checks that the output of -o list and -o json can be passed to --expect, which
// then finds no differences.
func TestMatrixOutputIsAcceptedAsExpectFile(t *testing.T) {
	for _, manifest := range []string{"testdata/offline/shop.yaml", "testdata/offline/dual.yaml"} {
		for _, format := range []string{"list", "json"} {
			_, stdout, _ := runKith(t, "policy", "matrix", "-f", manifest, "--ports", "80,8080,53/UDP", "-o", format)
			if format == "json" {
				var cells []map[string]any
				if err := json.Unmarshal([]byte(stdout), &cells); err != nil {
					t.Fatal(err)
				}
			}
			file := filepath.Join(t.TempDir(), "expected")
			if err := os.WriteFile(file, []byte(stdout), 0o644); err != nil {
				t.Fatal(err)
			}
			code, stdout, _ := runKith(t, "policy", "matrix", "-f", manifest, "--expect", file)
			if code != exitReady || !strings.Contains(stdout, " cells, 0 differ from ") {
				t.Errorf("%s, %s: code %d\n%s", manifest, format, code, stdout)
			}
		}
	}
}

// TestExamplePoliciesMatchExpectedVerdicts checks the policies in examples/ against examples/expected.txt.
func TestExamplePoliciesMatchExpectedVerdicts(t *testing.T) {
	code, stdout, stderr := runKith(t, "policy", "matrix", "-f", "../examples/policies.yaml", "../examples/pods.yaml", "--expect", "../examples/expected.txt")
	if code != exitReady {
		t.Errorf("code %d\n%s%s", code, stdout, stderr)
	}
}

func TestPolicyMatrixSelectsSourcesByNamespaceNameLabelOrIP(t *testing.T) {
	const all = "den/thief shop/api shop/coffee-1 shop/coffee-2"
	for selector, want := range map[string]string{
		"shop": "shop/api shop/coffee-1 shop/coffee-2", "shop/*": "shop/api shop/coffee-1 shop/coffee-2", "shop/coffee-*": "shop/coffee-1 shop/coffee-2",
		"app=coffee": "den/thief shop/coffee-1 shop/coffee-2", "shop/app=coffee": "shop/coffee-1 shop/coffee-2", "shop/api": "shop/api",
		"den/proxy": "den/proxy", "app in (api)": "shop/api", "example.com/key!=x": all, "*": all, "shop/api,den/thief": "shop/api den/thief", "den,10.244.2.6,shop/api": "den/thief shop/api", "app in (api,coffee)": all, "*/*": all, "10.244.2.6": "den/thief", "203.0.113.7": "203.0.113.7",
	} {
		code, stdout, stderr := runKith(t, "policy", "matrix", "-f", "testdata/offline/shop.yaml", "--ports", "80", "--to", "shop/api", "-o", "list", "--from", selector)
		var got []string
		for line := range strings.Lines(stdout) {
			got = append(got, strings.Fields(line)[0])
		}
		if code != exitReady || strings.Join(got, " ") != want {
			t.Errorf("%s: %q, want %q\n%s", selector, got, want, stderr)
		}
	}
}

func TestPolicyCommandsReportUsageErrors(t *testing.T) {
	tests := []struct {
		args, stderr string
		code         int
	}{
		{"", "Usage:", 2},
		{"matrices", `unknown command "matrices"`, 2},
		{"matrix", "set --kubeconfig FILE or $KUBECONFIG, or name manifests with -f", 2},
		{"matrix -f /nowhere", "no such file", 2},
		{"matrix -f ../examples/policies.yaml", "the matrix is empty; valid policies: ", 0},
		{"matrix -f ../examples/policies.yaml -o json", "the matrix is empty", 0},
		{"matrix -f ../examples/policies.yaml --from shop", "no pods or workloads", 2},
		{"matrix -f ../examples/policies.yaml --expect ../examples/expected.txt", "no pods or workloads", 2},
		{"matrix -f testdata/offline/dual.yaml --from 10.0.0.1 --to default/six --expect testdata/offline/expected.txt", "there is no cell to compare", 2},
		{"matrix -f testdata/offline/dual.yaml --from 10.0.0.1 --to default/six -o json --expect testdata/offline/expected.txt", "there is no cell to compare", 2},
		{"matrix -f testdata/offline/shop.yaml --from shop,,den", "has an empty part", 2},
		{"matrix -f testdata/offline/shop.yaml -o xml", "must be table, list, json or yaml", 2},
		{"matrix -f testdata/offline/shop.yaml --ports 80/ICMP", "the protocol must be TCP, UDP or SCTP", 2},
		{"matrix -f testdata/offline/shop.yaml --pod-cidr x", "--pod-cidr x", 2},
		{"matrix -f testdata/offline/shop.yaml -n a.b", "-n a.b", 2},
		{"matrix -f testdata/offline/shop.yaml --expect /nowhere", "read expectation", 2},
		{"matrix -f testdata/offline/shop.yaml --expect x -o list", "--expect does not support -o list", 2},
		{"check -f testdata/offline/shop.yaml --from a/b", "--from and --to are required", 2},
		{"check -f testdata/offline/shop.yaml --from a/b --to c/d", "--port is required", 2},
	}
	for _, tt := range tests {
		code, _, stderr := runKith(t, append([]string{"policy"}, strings.Fields(tt.args)...)...)
		if code != tt.code || !strings.Contains(stderr, tt.stderr) {
			t.Errorf("kith policy %s: code %d, want %d, stderr:\n%s\nlacks %q", tt.args, code, tt.code, stderr, tt.stderr)
		}
	}
}

// fullDiskWriter fails every write with ENOSPC.
type fullDiskWriter struct{}

func (fullDiskWriter) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// TestCommandFailsIfOutputCannotBeWritten runs the policy commands with an output that reports a full disk.
func TestCommandFailsIfOutputCannotBeWritten(t *testing.T) {
	for _, args := range []string{
		"matrix -f testdata/offline/shop.yaml", "matrix -f testdata/offline/shop.yaml -o list", "matrix -f testdata/offline/shop.yaml -o json",
		"matrix -f testdata/offline/shop.yaml --expect testdata/offline/expected.txt", "matrix -f ../examples/policies.yaml -o json",
		"check -f testdata/offline/shop.yaml --from shop/api --to den/thief --port 80", "check -f testdata/offline/shop.yaml --from shop/api --to den/thief --port 80 -o json",
	} {
		var stderr strings.Builder
		c := console{out: fullDiskWriter{}, err: &stderr, name: "kith"}
		if code := c.run(t.Context(), append([]string{"policy"}, strings.Fields(args)...)); code != exitUsage || !strings.Contains(stderr.String(), "no space left on device") {
			t.Errorf("kith policy %s: code %d\n%s", args, code, stderr.String())
		}
	}
}
