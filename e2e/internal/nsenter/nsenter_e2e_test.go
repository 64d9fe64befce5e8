//go:build e2e

package nsenter

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestNoThreadRemainsInNamespaceAfterCall(t *testing.T) {
	ns, err := New()
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	path := fmt.Sprintf("/proc/self/fd/%d", int(ns))
	created, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	inside := func(thread string) bool {
		current, err := os.Stat(thread + "/ns/net")
		return err == nil && os.SameFile(current, created)
	}
	failure := errors.New("failure")
	err = Path(path, func() error {
		if !inside("/proc/thread-self") {
			t.Error("the function runs outside the namespace")
		}
		return failure
	})
	if !errors.Is(err, failure) {
		t.Errorf("got %v, want the function's error", err)
	}
	threads, err := filepath.Glob("/proc/self/task/*")
	if err != nil || len(threads) == 0 {
		t.Fatalf("threads: %v, %v", threads, err)
	}
	for _, thread := range threads {
		if inside(thread) {
			t.Errorf("%s is still in the namespace", thread)
		}
	}
}
