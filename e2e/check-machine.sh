#!/bin/sh
# Checks that this machine can run make demo and make test, and names the remedy if it cannot. The Makefile runs it as
# root. It is a script because compiling even a small Go program takes a while with empty caches. Its last step starts
# a real node, which finds the obstacles that cannot be read from a file.
set -eu
cd "$(dirname "$0")"

refuse() {
	printf '%s\n' "This machine cannot run a test cluster: $1" "$2" \
		"See docs/install/demo.md#requirements. The unit tests need no cluster: make test STAGES='unit:quick unit:cli'" >&2
	exit 1
}

if [ "$(uname -s)" != Linux ] || ! command -v apt-get >/dev/null || [ ! -e /etc/debian_version ]; then
	refuse "it does not run Debian or a derivative." "Use the manual's docker run command, or make kind."
fi
# kube-proxy's nftables mode needs Linux 5.13, and a newer nft than Debian 11 has.
case $(cat /etc/debian_version) in
10.* | 11.* | buster/sid | bullseye/sid) refuse "its packages are older than Debian 12." "Use the manual's docker run command." ;;
esac
dpkg --compare-versions "$(uname -r | cut -d. -f1,2)" ge 5.13 ||
	refuse "Linux $(uname -r) is older than 5.13." "Boot a newer kernel. On WSL, use version 2, and run: wsl --update"
unshare --net --mount true ||
	refuse "root may not create namespaces." "Start the container with --privileged."
# Only the host's root cgroup lacks this file. No other v2 cgroup may have both processes and controllers for children.
[ ! -e /sys/fs/cgroup/cgroup.type ] ||
	refuse "it has a private cgroup namespace." "Start the container with --cgroupns=host."

gigabyte=1000000 # in KiB, roughly
[ "$(awk '/^MemTotal:/ {print $2}' /proc/meminfo)" -ge $((3 * gigabyte)) ] ||
	refuse "it has too little memory." "Give it 4 GB."

cache=${KITH_CACHE:-$HOME/.cache/kith}
mkdir -p "$cache"
# containerd keeps the upper layers of containers there.
file_system=$(stat --file-system --format=%T "$cache")
case $file_system in
overlayfs | nfs | v9fs | ecryptfs)
	refuse "$cache is on $file_system, which cannot hold containers." "Mount a volume there, or set KITH_CACHE to a directory on a local disk."
	;;
esac
for directory in "$cache" "$(go env GOCACHE)"; do
	mkdir -p "$directory" # Go creates its cache only with the first build
	[ "$(df --output=avail -k "$directory" | tail -n 1)" -ge $((2 * gigabyte)) ] ||
		refuse "$directory has less than 2 GB free." "Free some space. A first run needs up to 10 GB."
done

echo "Checking this machine"
GOMAXPROCS=16 go list -deps ./cmd/lab >/dev/null ||
	refuse "go cannot download modules." "sudo drops settings such as GOPROXY and HTTPS_PROXY. Pass them as in: sudo make demo GOPROXY=URL"
GOGC=400 go run ./cmd/lab rehearse
echo "This machine can run a test cluster."
