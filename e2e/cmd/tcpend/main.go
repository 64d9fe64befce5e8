// Command tcpend is one end of many TCP connections, and reports what an application sees on each. See package
// internal/ends/tcpend for its input and output.
package main

import (
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
)

func main() {
	exitDelay := flag.Duration("exit-delay", 0, "time from SIGTERM to the exit")
	flag.Parse()
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	go func() { log.Fatal(tcpend.Run(os.Stdin, os.Stdout)) }()
	<-terminated
	time.Sleep(*exitDelay)
}
