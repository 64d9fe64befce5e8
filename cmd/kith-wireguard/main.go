// Command kith-wireguard serves the mesh's WireGuard devices on nodes whose kernel has no WireGuard. It is a separate
// process so that restarting the agent does not interrupt the tunnels. If the kernel has WireGuard, it stays idle.
// Otherwise it runs wireguard-go in a child process, which it restarts whenever it exits.
package main

import "github.com/kithnet/kith/overlay/wireguard/daemon"

func main() { daemon.Main() }
