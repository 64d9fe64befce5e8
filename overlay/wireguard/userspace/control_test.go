package userspace

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestControlSocketIsRecreatedButNotStolen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "folder", "kith0.sock")
	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(filepath.Dir(filepath.Dir(path)), "s"), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	stale.SetUnlinkOnClose(false)
	stale.Close()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(stale.Addr().String(), path); err != nil {
		t.Fatal(err)
	}
	l, err := listenUnix(path)
	if err != nil {
		t.Fatalf("listen over a stale socket: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, %v, want 0600", info.Mode(), err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- serveControlSocket(ctx, l, func(c net.Conn) { c.Write([]byte("x")); c.Close() }) }()
	awaitResponse(t, path)
	if _, err := listenUnix(path); err == nil {
		t.Error("a second listener replaced a live socket")
	}
	awaitResponse(t, path)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	awaitResponse(t, path)
	cancel()
	if err := <-done; err != nil {
		t.Errorf("got error %v after cancellation, want nil", err)
	}
}

func awaitResponse(t *testing.T, path string) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		c, err := net.Dial("unix", path)
		if err == nil {
			_, err = c.Read(make([]byte, 1))
			c.Close()
		}
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("no response: %v", err)
		}
	}
}
