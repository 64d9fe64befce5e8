// Package firewall tests NodeFirewalls on real clusters. The operator and the scanner are on the external host.
package firewall
