package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

const (
	// protocolInRanges is a rule as Kith has them. For its protocol, which is one byte, nft 1.0.6 asks the kernel to swap two, and
	// newer kernels refuse that. The agent writes no such thing, but tests load its printed table with nft.
	protocolInRanges = "table inet try { set s { type inet_service . inet_proto; flags interval; }; chain c { th dport . meta l4proto @s; }; }"
	// newerRelease is a release of Debian whose nft does without the swap.
	newerRelease = "trixie"
)

// nftLoader returns an nft that can load Kith's table into this kernel: the machine's, or a newer one that is only unpacked.
func (r runner) nftLoader(ctx context.Context) (string, error) {
	loads := func(program string) bool {
		return exec.CommandContext(ctx, "unshare", "--net", program, protocolInRanges).Run() == nil
	}
	if loads("nft") {
		return "nft", nil
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", err
	}
	folder := filepath.Join(cmp.Or(os.Getenv("KITH_CACHE"), filepath.Join(home, ".cache", "kith")), "nft-"+newerRelease)
	program := filepath.Join(folder, "nft")
	fmt.Fprintf(r.out, "This kernel refuses what this machine's nft writes: tests that load printed tables use %s.\n", program)
	if loads(program) {
		return program, nil
	}
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return "", err
	}
	unpack := command{dir: "e2e", args: []string{"go", "run", "./cmd/packages", "-unpack", folder, "-release", newerRelease, "nftables"}}
	if err := r.run(ctx, unpack); err != nil {
		return "", cannotRun{reason: "this kernel needs a newer nft, and none came; install one: " + err.Error()}
	}
	const script = `#!/bin/sh
for linker in "${0%/*}"/usr/lib/*/ld-linux*; do
	exec "$linker" --library-path "${linker%/*}" "${0%/*}/usr/sbin/nft" "$@"
done
`
	return program, os.WriteFile(program, []byte(script), 0o755)
}
