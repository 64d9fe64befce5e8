package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/internal/noproxy"
)

// ShellExports returns a shell command that points a user's shell at the cluster. It adds only kubectl and the binary
// at the path kith to PATH, because the cluster's other programs (node, runc, containerd) would shadow the user's own.
func (c *Cluster) ShellExports(kith string) (string, error) {
	bin := filepath.Join(c.dir, "bin")
	err := errors.Join(os.RemoveAll(bin), os.Mkdir(bin, 0o755),
		os.Symlink(c.Set.Bin("kubectl"), filepath.Join(bin, "kubectl")), os.Symlink(kith, filepath.Join(bin, "kith")))
	export := fmt.Sprintf(`export KUBECONFIG=%s PATH=%s:"$PATH"`, shellQuote(c.Kubeconfig()), shellQuote(bin))
	for _, variable := range noproxy.Variables(underlayRange4, underlayRange6) {
		export += " " + shellQuote(variable)
	}
	return export, err
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
