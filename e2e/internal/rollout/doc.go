// Package rollout tests kith install, kith config and kith uninstall with changes that break a cluster, and with broken
// nodes.
package rollout
