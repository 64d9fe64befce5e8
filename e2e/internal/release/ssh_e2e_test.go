//go:build e2e

package release

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

// prepareLogin runs inside a node, whose root is a temporary overlay. It unpacks OpenSSH and sudo from standard input,
// and adds an ordinary user with the public key $0.
const prepareLogin = `tar -x --keep-directory-symlink --skip-old-files -C /
id sshd || useradd --system sshd
useradd --create-home --password '*' kith-admin
mkdir -p /run/sshd ~kith-admin/.ssh
echo "$0" >~kith-admin/.ssh/authorized_keys
ssh-keygen -q -t ed25519 -N '' -f /run/host_key
printf '%s\n' 'Defaults secure_path=` + node.BinDir + `:/usr/bin:/bin' 'kith-admin ALL=NOPASSWD: ALL' >/etc/sudoers`

// newTerminal returns an administrator's terminal in dir. It has kubectl, and ssh reaches each node by its name or as
// node1, node2 and so on. sshd serves each connection on a pipe, so nothing listens on a port.
func newTerminal(c *fixture.Cluster, dir string) fixture.Terminal {
	t := c.T
	packages, key := t.TempDir(), filepath.Join(t.TempDir(), "key")
	c.Must(c.Builder.EnsurePackages(t.Context(), "openssh-client"))
	c.Must(debian.UnpackAll(t.Context(), packages, "openssh-server", "sudo"))
	fixture.RunCommand(t, "", nil, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
	config := fmt.Sprintf("User kith-admin\nIdentityFile %q\nIdentityAgent none\n", key) +
		"BatchMode yes\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
	for i, n := range c.Members {
		prepare, err := c.NodeCommand(n.Name, "sh", "-ec", prepareLogin, fixture.RunCommand(t, "", nil, "cat", key+".pub"))
		c.Must(err)
		fixture.RunCommand(t, packages, nil, append([]string{"sh", "-c", `tar -c . | "$@"`, "sh"}, prepare.Args...)...)
		sshd, err := c.NodeCommand(n.Name, "/usr/sbin/sshd", "-i", "-f", "/dev/null", "-h", "/run/host_key", "-E", "/var/log/sshd.log")
		c.Must(err)
		config += fmt.Sprintf("Host node%d %s\nProxyCommand %s\n", i+1, n.Name, strings.Join(sshd.Args, " "))
	}
	config += "Host *\nProxyCommand false\n" // a page's other destinations must not be looked up
	return fixture.NewTerminal(t, []string{
		"PATH=" + c.Set.Bin() + ":" + os.Getenv("PATH"), "KUBECONFIG=" + c.Kubeconfig(),
		`BASH_FUNC_ssh%%=() { command ssh -F "` + fixture.WriteTempFile(t, config) + `" "$@"; }`,
	}, "env", "--chdir="+dir)
}
