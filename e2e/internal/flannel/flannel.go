// Package flannel adapts flannel's upstream manifest and CNI configuration to a test cluster.
package flannel

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

const conflist = `{"name": "cbr0", "cniVersion": "1.0.0", "plugins": [
	{"type": "bridge", "mtu": %s, "hairpinMode": true, "isDefaultGateway": true, "ipam": {"type": "host-local", "ranges": [%s]}},
	{"type": "portmap", "capabilities": {"portMappings": true}}]}`

// Conflist returns the CNI configuration of a node. Flannel's own CNI plugin is not available as a Go module, so the
// configuration names the bridge and host-local plugins, to which flannel's plugin would delegate.
func Conflist(mtu string, podCIDRs ...string) []byte {
	var ranges []string
	for _, cidr := range podCIDRs {
		ranges = append(ranges, fmt.Sprintf(`[{"subnet": %q}]`, cidr))
	}
	return fmt.Appendf(nil, conflist, mtu, strings.Join(ranges, ", "))
}

// Manifest returns the upstream manifest with artifacts.FlannelImage, and without the containers that install the CNI
// plugin.
func Manifest(ctx context.Context) (string, error) {
	source, err := artifacts.ModuleDir(ctx, artifacts.FlannelModule)
	if err != nil {
		return "", err
	}
	text, err := os.ReadFile(filepath.Join(source, "Documentation", "kube-flannel.yml"))
	if err != nil {
		return "", err
	}
	manifest := string(text)
	for _, edit := range [][2]string{
		{`(?s)      initContainers:.*?\n(      containers:)`, "$1"},
		{`image: \S+`, "image: " + artifacts.FlannelImage},
		{`volumeMounts:\n`, "$0        - {name: usr, mountPath: /usr}\n        - {name: alternatives, mountPath: /etc/alternatives}\n"},
		{`volumes:\n`, "$0      - {name: usr, hostPath: {path: /usr}}\n      - {name: alternatives, hostPath: {path: /etc/alternatives}}\n"},
	} {
		manifest = regexp.MustCompile(edit[0]).ReplaceAllString(manifest, edit[1])
	}
	return manifest, nil
}
