package cli

import (
	"strings"
	"testing"
)

func TestConnectivityTestCommandRejectsInvalidFlags(t *testing.T) {
	for args, want := range map[string]string{
		"--only pods,podz":          "--only podz: must be one of pods, mtu,",
		"--patience 0s":             "--timeout 0s: must be a positive duration",
		"--outside example.com":     "--outside example.com: must be HOST:PORT",
		"-o yaml":                   "must be table, json or junit",
		"--kubeconfig /nowhere all": "takes no arguments",
	} {
		if code, _, stderr := runKith(t, append([]string{"test"}, strings.Fields(args)...)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: code %d, %s", args, code, stderr)
		}
	}
}
