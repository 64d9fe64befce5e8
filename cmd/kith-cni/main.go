// Command kith-cni is Kith's CNI plugin, which the container runtime executes. It forwards each call to the node's
// agent over a Unix socket, and prints the response. For pods with host ports or bandwidth limits, it also runs
// kith-portmap or kith-bandwidth. Its first call after a boot loads the rules of boot protection.
package main

import "github.com/kithnet/kith/cni/plugin"

func main() { plugin.Main() }
