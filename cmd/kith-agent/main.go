// The Go runtime would otherwise read the container's CPU limit again every second.
//go:debug updatemaxprocs=0

// Command kith-agent is Kith's node agent. It connects the node to the WireGuard mesh, enforces network policies with
// nftables, and sets up pod networking for the CNI plugin.
//
// Usage:
//
//	kith-agent [-config FILE] [-proc-sys DIR]  run the agent (the DaemonSet's main container)
//	kith-agent install-cni [-config FILE]      install the CNI plugins and the boot unit (its init container)
//	kith-agent export-flows                    print the agent's flow records (the container "flows")
//	kith-agent node TASK                       run a task of kith preflight, migrate or uninstall
//	kith-agent version                         print the version
package main

import "github.com/kithnet/kith/agent/agentcmd"

// version is set by the linker.
var version = "development"

func main() { agentcmd.Main(version) }
