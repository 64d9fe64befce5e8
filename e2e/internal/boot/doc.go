// Package boot tests boot protection: the shipped unit on a node that boots systemd in a QEMU guest, and the removal
// of the saved rules.
package boot
