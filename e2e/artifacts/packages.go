package artifacts

import (
	"context"
	"fmt"
	"os/exec"
	"strings"

	"github.com/kithnet/kith/e2e/debian"
)

// NodePackages are the Debian packages whose programs nodes and test images use.
func NodePackages() []string {
	return []string{
		"bind9-dnsutils", "busybox-static", "conntrack", "curl", "dash", "ethtool", "iproute2", "iptables", "iputils-ping",
		"kmod", "libseccomp2", "mount", "netcat-openbsd", "nftables", "procps", "util-linux",
	}
}

// EnsurePackages installs the Debian packages that are missing.
func (b *Builder) EnsurePackages(ctx context.Context, names ...string) error {
	var missing []string
	for _, name := range names {
		out, err := exec.CommandContext(ctx, "dpkg-query", "-W", "-f", "${Status}", name).Output()
		if err != nil || !strings.Contains(string(out), "install ok installed") {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	b.Logf("installing Debian packages: %s", strings.Join(missing, " "))
	if err := debian.Install(ctx, missing...); err != nil {
		return fmt.Errorf("install packages: %w\nIf apt needs a proxy, see docs/install/demo.md#proxies-and-mirrors", err)
	}
	return nil
}
