// Package boot tests boot protection: the units on a node that boots systemd in a QEMU guest, and the removal of the
// saved rules and of Kith's unit.
package boot
