// Package firstrun runs the README's commands on a machine that differs from the developers': a minimal Debian 13 with
// the newest Go, behind a proxy and a VPN. The machine is a set of namespaces, so it shares this machine's kernel.
//
// It also has a user with sudo and a strict umask, a space in the clone's path, and private mirrors behind the proxy.
// Any other request to the proxy fails the test.
package firstrun
