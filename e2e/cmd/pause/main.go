// Command pause holds a pod's namespaces open until it is told to stop. It is the test clusters' sandbox image.
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	// As PID 1, pause inherits the pod's orphans. The kernel reaps the children of a process that ignores SIGCHLD.
	signal.Ignore(syscall.SIGCHLD)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGINT, syscall.SIGTERM)
	<-stop
}
