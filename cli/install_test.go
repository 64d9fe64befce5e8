package cli

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInstallationCommandsRejectInvalidInput(t *testing.T) {
	config := filepath.Join(t.TempDir(), "kith.yaml")
	if err := os.WriteFile(config, []byte("logLevel: info\nwireguard: {port: 0}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"install --config " + config:                  "kith.yaml:2: wireguard.port",
		"preflight --config " + filepath.Dir(config):  "is a directory",
		"migrate --image https://registry.example/ki": "must be an image reference",
		"uninstall --timeout 0":                       "must be a positive duration",
		"migrate rolback":                             "takes no arguments",
		"config set":                                  "needs at least one key",
		"install --rollback --image x":                "none of the others can be",
		"migrate finish":                              "no cluster is configured",
	} {
		if code, _, stderr := runKith(t, strings.Fields(args)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: code %d, want %q in: %s", args, code, want, stderr)
		}
	}
}

func TestLineBreakInNameStaysInItsLine(t *testing.T) {
	dir, forged := t.TempDir(), "x\nKith is ready."
	config := filepath.Join(dir, "kith.yaml")
	if err := errors.Join(os.WriteFile(config, []byte(`"x\nKith is ready.": 1`), 0o644), os.Mkdir(filepath.Join(dir, "sub"), 0o755),
		os.WriteFile(filepath.Join(dir, "sub", forged+".yaml"), []byte("{"), 0o644)); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"install", "--config", config},
		{"install", "--config=" + forged},
		{"policy", "matrix", "-f", forged},
		{"policy", "convert", "-f", filepath.Join(dir, forged)},
		{"policy", "matrix", "-f", filepath.Join(dir, "sub")},
	} {
		if _, _, stderr := runKith(t, args...); !strings.Contains(stderr, `x\nKith is ready.`) || strings.Contains(stderr, forged) {
			t.Errorf("%q: got %q, want the name with an escaped line break", args, stderr)
		}
	}
}

func TestConfirmationPromptAcceptsOnlyYes(t *testing.T) {
	for answer, want := range map[string]bool{"y\n": true, "Yes\r\n": true, "\n": false, "": false, "yesterday\n": false} {
		c := console{out: io.Discard, in: strings.NewReader(answer)}
		if err := c.confirm(t.Context(), &setupFlags{}); (err == nil) != want {
			t.Errorf("%q: got error %v, want confirmed %t", answer, err, want)
		}
	}
}

func TestOnlyReleaseVersionsHavePublishedImage(t *testing.T) {
	for version, want := range map[string]bool{
		"v0.2.0": true, "v1.0.0-rc.1": true, "v0.2.0-0123456789ab": false, "v0.0.0-20260101000000-0123456789ab": false, "v0.2.0+dirty": false,
	} {
		if releaseVersionPattern.MatchString(version) != want {
			t.Errorf("%s: want %v", version, want)
		}
	}
}
