#!/bin/sh
# Prepares a node's container and starts systemd. kind runs the container privileged, in its own cgroup namespace, so
# systemd can use the cgroups as Docker mounted them, in either version.
set -eu

# Only the network's sysctls belong to the container, and systemd would raise the host's fs.file-max. Read-only
# /proc/sys and /sys are what it expects (https://systemd.io/CONTAINER_INTERFACE).
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
mount -o remount,bind,ro /sys

# The kubelet exits unless it can set these sysctls, so it gets copies.
for sysctl in {{KubeletSysctls}}; do
	copy=/run/sysctl-${sysctl##*/}
	cat "$sysctl" >"$copy"
	mount --bind "$copy" "$sysctl"
done

# Volumes with mount propagation need shared mounts, and systemd does not make them in a container.
mount --make-rshared /

# Docker's resolver knows the nodes' names, but listens on a loopback IP. CoreDNS inherits resolv.conf, and would
# forward queries to itself. So publish the resolver on the gateway's IP, as kind's official image does.
gateway=$(ip -4 route show default | awk '{print $3}')
for protocol in udp tcp; do
	resolver=$(ss --no-header --listening --numeric "--$protocol" src 127.0.0.11 | awk '{print $4}')
	for chain in PREROUTING OUTPUT; do
		iptables -t nat -A "$chain" -d "$gateway" -p "$protocol" --dport 53 -j DNAT --to-destination "$resolver"
	done
done
echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
echo "nameserver $gateway" >/etc/resolv.conf

# kubeadm leaves this to the node's administrator.
echo 1 >/proc/sys/net/ipv4/ip_forward

# kind's official image filters reverse paths strictly (images/base/files/etc/sysctl.d/10-network-security.conf).
echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter
echo 1 >/proc/sys/net/ipv4/conf/default/rp_filter

exec env container=docker /lib/systemd/systemd --unit=multi-user.target
