// Command crio makes the CNI calls of CRI-O, through CRI-O's library ocicni. It runs inside a test node.
//
// Usage:
//
//	crio CONF_DIR CACHE_DIR restart SANDBOX...     collects all but the listed sandboxes, as CRI-O does when it starts
//	crio CONF_DIR CACHE_DIR run NAME UID NETNS     sets up and tears down a pod of the namespace default
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cri-o/ocicni/pkg/ocicni"
)

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(confDir, cacheDir, command string, args []string) error {
	plugin, err := ocicni.InitCNINoInotify("", confDir, cacheDir, "/opt/cni/bin")
	if err != nil {
		return err
	}
	if command == "restart" {
		var running []*ocicni.PodNetwork
		for _, id := range args {
			running = append(running, &ocicni.PodNetwork{ID: id})
		}
		return plugin.GC(context.Background(), running)
	}
	// CRI-O forwards host ports itself, and leaves them out of the pod's RuntimeConfig.
	pod := ocicni.PodNetwork{Namespace: "default", Name: args[0], UID: args[1], ID: "crio-" + args[1], NetNS: args[2]}
	_, err = plugin.SetUpPod(pod)
	return errors.Join(err, plugin.TearDownPod(pod))
}
