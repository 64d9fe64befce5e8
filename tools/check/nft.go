package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

const (
	// nftCompatProbeRuleset tests whether the installed nft can load Kith's kind of table. The agent does not use nft,
	// but tests load its printed table with nft. nft 1.0.6 cannot parse the flag persist or the second lookup. For the
	// first lookup, it emits a two-byte byteorder conversion of the one-byte protocol, which newer kernels reject.
	nftCompatProbeRuleset = `table inet try {
		flags persist
		set s { type inet_service . inet_proto; flags interval; }
		chain c { th dport . meta l4proto @s; ct reply proto-src . ct protocol @s; }
	}`
	// newerDebianRelease has an nft that loads nftCompatProbeRuleset.
	newerDebianRelease = "trixie"
	// oldestDebianRelease has nft 0.9.8, which must keep working on a node that has Kith's table.
	oldestDebianRelease = "bullseye"
)

// findCompatibleNft returns the path of an nft that can load Kith's table into this kernel: the installed nft, or else
// a newer version that it unpacks into the cache.
func (r runner) findCompatibleNft(ctx context.Context) (string, error) {
	if exec.CommandContext(ctx, "unshare", "--net", "nft", nftCompatProbeRuleset).Run() == nil {
		return "nft", nil
	}
	fmt.Fprintf(r.out, "This machine's nft cannot load Kith's table: tests load printed tables with that of Debian %s.\n", newerDebianRelease)
	return r.unpackNft(ctx, newerDebianRelease)
}

// unpackNft unpacks the nft of another Debian release into the cache, and returns the path of a script that runs it.
func (r runner) unpackNft(ctx context.Context, release string) (string, error) {
	cache, err := cacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "nft-"+release)
	program := filepath.Join(dir, "nft")
	if _, err := os.Stat(program); err == nil {
		return program, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	unpack := command{dir: "e2e", args: []string{"go", "run", "./cmd/packages", "-unpack", dir, "-release", release, "nftables"}}
	if err := r.run(ctx, unpack); err != nil {
		return "", cannotRunError{reason: "cannot download nftables of Debian " + release + ": " + err.Error()}
	}
	const script = `#!/bin/sh
root=${0%/*}
for linker in "$root"/usr/lib/*/ld-linux* "$root"/lib/*/ld-linux*; do
	test -e "$linker" || continue
	libraries=${linker%/*}
	exec "$linker" --library-path "$libraries:$root/usr/lib/${libraries##*/}" "$root/usr/sbin/nft" "$@"
done
exit 127
`
	return program, os.WriteFile(program, []byte(script), 0o755)
}
