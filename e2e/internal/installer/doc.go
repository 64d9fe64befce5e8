// Package installer tests kith install and kith uninstall on a healthy cluster, and compares the installer with the
// Helm chart.
package installer
