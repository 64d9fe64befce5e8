package artifacts

import (
	"context"
	"path/filepath"

	"github.com/kithnet/kith/e2e/image"
)

// iptablesFiles returns the image files of the host's iptables with the nftables backend, for kube-proxy.
func iptablesFiles(ctx context.Context) ([]image.File, error) {
	const program = "/usr/sbin/xtables-nft-multi"
	// iptables loads its matches and targets at run time, so they are not among the program's libraries.
	extensions, err := filepath.Glob("/usr/lib/*/xtables/*.so")
	if err != nil {
		return nil, err
	}
	files, err := image.WithSharedLibraries(ctx, append(extensions, program)...)
	for _, family := range []string{"iptables", "ip6tables"} {
		for _, suffix := range []string{"", "-save", "-restore"} {
			files = append(files, image.File{Path: "/usr/sbin/" + family + suffix, Link: program})
		}
	}
	return files, err
}
