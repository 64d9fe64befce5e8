// Command node runs one node of the local test cluster. "start" creates the node's namespaces, "init" is PID 1 inside
// them, and "boot" imports images and then execs the kubelet. "outside" runs the HTTP server of the host outside the
// cluster.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/kithnet/kith/e2e/node"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "node:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 2 {
		return fmt.Errorf("usage: node start|init CONFIG | boot PROGRAM [ARGUMENTS] | outside ADDRESS")
	}
	switch args[0] {
	case "boot":
		return node.ImportImagesAndExec(context.Background(), args[1:])
	case "outside":
		return node.ServeExternalHost(args[1])
	}
	config, err := node.Load(args[1])
	if err != nil {
		return err
	}
	switch args[0] {
	case "start":
		return node.Start(config, args[1])
	case "init":
		return node.Init(config)
	}
	return fmt.Errorf("unknown command %q", args[0])
}
