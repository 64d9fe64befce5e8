//go:build ignore

// Command simpeers simulates the agents of all Nodes but a few real ones, for package meshscale.
//
// A simulated peer runs Kith's own gossip with all nodes. It runs the mesh engine, the prober and wireguard-go only with
// the real nodes, so a real agent sees a full mesh at a linear cost. A peer has no nftables rules and no pods.
//
// The peers must behave like the commit that is measured, so each commit builds its own copy of these files. They
// import the root module, which the e2e module does not require: pass them to "go build" in the repository's root.
//
// The process needs a /run of its own, and a network namespace in which the simulated Nodes' IPs are local.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"strings"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/task"
)

func main() {
	realNodes := flag.String("real", "", "comma-separated names of the Nodes that have, or will have, a real agent")
	kubeconfig := flag.String("kubeconfig", "", "an administrator's kubeconfig")
	stateDir := flag.String("state", "", "`directory` that has a state directory for each simulated Node")
	listen := flag.String("listen", "", "`address` at which GET /settled/NODE reports whether all peers have settled with a real node")
	flag.Parse()
	c := &cluster{
		realNodes: strings.Split(*realNodes, ","), stateDir: *stateDir, config: config.Default(), seeds: map[string][]netip.AddrPort{},
		log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	ctx := context.Background()
	exitOnError(c.connect(ctx, *kubeconfig))
	exitOnError(c.startPeers(ctx))
	http.HandleFunc("GET /settled/{node}", c.serveSettled)
	http.HandleFunc("GET /started", func(http.ResponseWriter, *http.Request) {})
	exitOnError(http.ListenAndServe(*listen, nil))
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "simpeers:", err)
		os.Exit(1)
	}
}

// startTasks runs the tasks in the background. A failure ends the process, because it would falsify the measurement.
func startTasks(ctx context.Context, tasks ...task.Func) {
	for _, run := range tasks {
		go func() { exitOnError(run(ctx)) }()
	}
}
