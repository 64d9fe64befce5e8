//go:build inside

package main

import (
	"fmt"
	"os"
)

// main is the entry point when this file is compiled into runc, whose own main function is renamed to upstream.
func main() {
	if err := clampProcess(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "runc-clamp:", err)
		os.Exit(1)
	}
	upstream()
}
