package host

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/conflist/conflisttest"
)

// The formats follow Multus's source: its thin plugin embeds the default network, and its thick plugin names the file.
func TestCleanupWarnsAboutConfigurationsThatStillCallKith(t *testing.T) {
	dir := t.TempDir()
	conflisttest.Write(t, dir, cni.DefaultSocket)
	own, err := os.ReadFile(filepath.Join(dir, conflist.FileName))
	if err != nil {
		t.Fatal(err)
	}
	thin := `{"type": "multus", "delegates": [` + string(own) + `]}`
	for _, tt := range []struct {
		name, content string
		wantWarning   bool
	}{
		{"00-multus.conf", thin, true},
		{"00-multus.conflist", `{"name": "multus-cni-network", "plugins": [` + thin + `]}`, true},
		{"00-multus.conf", `{"type": "multus-shim", "clusterNetwork": "/host/etc/cni/net.d/05-kith.conflist"}`, true},
		{"70-multus.conf", `{"type": "multus", "clusterNetwork": "kith"}`, true},
		{"00-multus.conf", `{"type": "multus-shim", "clusterNetwork": "/host/etc/cni/net.d/10-calico.conflist"}`, false},
		{"00-multus.conf.new", thin, false},
		{"10-calico.conflist", `{"plugins": [{"type": "calico", "nodename": "kith-worker"}]}`, false},
	} {
		const dir = "/etc/cni/net.d/"
		n := newRunnerWithFiles(t, map[string]string{dir + tt.name: tt.content, dir + conflist.FileName: string(own)})
		if left := n.cleanFiles(t); !slices.Equal(left, []string{dir + tt.name}) {
			t.Errorf("got the files %q, want only %s", left, tt.name)
		}
		if got := strings.HasPrefix(strings.Join(n.result.Notes, "\n"), dir+tt.name+" still calls Kith"); got != tt.wantWarning {
			t.Errorf("%s with %s: got the notes %q, want a warning: %t", tt.name, tt.content, n.result.Notes, tt.wantWarning)
		}
	}
}
