// Command patchkernel makes the kernel patch its scheduler's code repeatedly, while other threads run that code.
// Run it only in a guest.
package main

import (
	"log"
	"os"
	"strconv"
	"syscall"
)

func main() {
	rounds, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	for range 2 {
		go func() {
			for {
				_ = syscall.Nanosleep(&syscall.Timespec{Nsec: 1000}, nil)
			}
		}()
	}
	for i := range rounds {
		// This sysctl switches a static key.
		if err := os.WriteFile("/proc/sys/kernel/sched_schedstats", []byte(strconv.Itoa(i%2)), 0); err != nil {
			log.Fatal(err)
		}
	}
}
