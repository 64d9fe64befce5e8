package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Export returns the shell command that points a user's shell at the cluster. It adds only kubectl and the given kith
// to PATH: the cluster's other programs would shadow the user's node, runc and containerd.
func (c *Cluster) Export(kith string) (string, error) {
	bin := filepath.Join(c.dir, "bin")
	err := errors.Join(os.RemoveAll(bin), os.Mkdir(bin, 0o755),
		os.Symlink(c.Set.Bin("kubectl"), filepath.Join(bin, "kubectl")), os.Symlink(kith, filepath.Join(bin, "kith")))
	return fmt.Sprintf(`export KUBECONFIG=%s PATH=%s:"$PATH"`, shellQuote(c.Kubeconfig()), shellQuote(bin)), err
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
