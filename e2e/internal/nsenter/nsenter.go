// Package nsenter runs functions in other network namespaces.
//
// The calling thread always returns to its own namespace. Leaving it locked so that it exits is not equivalent: Go
// never ends the main thread, which would keep the namespace and its interfaces alive, and the exit of any other thread
// kills the child processes that it started with a parent-death signal.
package nsenter

import (
	"fmt"
	"runtime"

	"github.com/vishvananda/netns"
)

// Do runs f in a network namespace. Goroutines that f starts run outside it.
func Do(ns netns.NsHandle, f func() error) error {
	return withNetnsRestored(func() error {
		if err := netns.Set(ns); err != nil {
			return fmt.Errorf("enter network namespace: %w", err)
		}
		return f()
	})
}

// Path is Do for the namespace that a file refers to.
func Path(path string, f func() error) error {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return fmt.Errorf("open network namespace %s: %w", path, err)
	}
	defer ns.Close()
	return Do(ns, f)
}

// New creates a network namespace, which exists until the handle is closed.
func New() (ns netns.NsHandle, err error) {
	err = withNetnsRestored(func() error { ns, err = netns.New(); return err })
	return ns, err
}

// withNetnsRestored runs f, which may change the thread's network namespace, and then restores the original namespace.
func withNetnsRestored(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := netns.Get()
	if err != nil {
		return fmt.Errorf("open the current network namespace: %w", err)
	}
	defer original.Close()
	defer func() {
		if err := netns.Set(original); err != nil {
			panic(fmt.Sprintf("restore the thread's network namespace: %v", err))
		}
	}()
	return f()
}
