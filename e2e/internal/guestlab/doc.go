// Package guestlab runs the demo and cluster tests inside a QEMU guest with systemd, cgroup v2 and kernel WireGuard,
// which the host may lack. All programs are built on the host.
//
// The guest's clock counts instructions, so all timeouts keep their usual values, and a busy host only makes the stage
// take longer.
package guestlab
