package client

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
)

// fakePending is an in-memory Pending. Tests use onPut to start an agent at the moment a DEL is recorded.
type fakePending struct {
	keys  map[cni.Key]bool
	onPut func()
	err   error
}

func (p *fakePending) Put(k cni.Key) error {
	if p.err != nil {
		return p.err
	}
	p.keys[k] = true
	if p.onPut != nil {
		p.onPut()
	}
	return nil
}

func (p *fakePending) Remove(k cni.Key) error {
	delete(p.keys, k)
	return nil
}

func newAgent(t *testing.T) (Agent, *fakePending) {
	p := &fakePending{keys: map[cni.Key]bool{}}
	return Agent{Socket: filepath.Join(t.TempDir(), "agent.sock"), Pending: p}, p
}

func newCall(command cni.Command) cni.Call {
	return cni.Call{Command: command, ContainerID: "abc", IfName: "eth0", Config: json.RawMessage(`{}`)}
}

// serveAgent serves h on the agent's socket until the test ends.
func serveAgent(t *testing.T, a Agent, h http.HandlerFunc) {
	t.Helper()
	l, err := net.Listen("unix", a.Socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close() })
}

// errorCodeOfCall runs a CNI command and returns its error code, or 0 on success.
func errorCodeOfCall(t *testing.T, a Agent, command cni.Command) uint {
	t.Helper()
	var err error
	switch command {
	case cni.CommandAdd:
		_, err = a.Add(t.Context(), newCall(command))
	case cni.CommandDel:
		err = a.Del(t.Context(), newCall(command))
	case cni.CommandCheck:
		err = a.Check(t.Context(), newCall(command))
	case cni.CommandGC:
		err = a.GC(t.Context(), newCall(command))
	case cni.CommandStatus:
		err = a.Status(t.Context(), newCall(command))
	}
	if err == nil {
		return 0
	}
	var cniErr *types.Error
	if !errors.As(err, &cniErr) {
		t.Fatalf("%s: got %v, want a CNI error", command, err)
	}
	return cniErr.Code
}

func TestOnlyDelSucceedsWhileAgentIsDown(t *testing.T) {
	unavailable := map[string]func(t *testing.T, a Agent){
		"no socket": func(*testing.T, Agent) {},
		"dead socket": func(t *testing.T, a Agent) {
			l, err := net.ListenUnix("unix", &net.UnixAddr{Name: a.Socket})
			if err != nil {
				t.Fatal(err)
			}
			l.SetUnlinkOnClose(false)
			_ = l.Close()
		},
		"agent dies during the request": func(t *testing.T, a Agent) {
			serveAgent(t, a, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		},
	}
	codes := map[cni.Command]uint{cni.CommandAdd: 11, cni.CommandCheck: 11, cni.CommandGC: 11, cni.CommandStatus: 50, cni.CommandDel: 0}
	for name, prepare := range unavailable {
		t.Run(name, func(t *testing.T) {
			a, p := newAgent(t)
			prepare(t, a)
			for command, want := range codes {
				quickest := time.Hour // use the fastest of several runs, because the machine may be busy
				for range 4 {
					start := time.Now()
					if got := errorCodeOfCall(t, a, command); got != want {
						t.Errorf("%s: got code %d, want %d", command, got, want)
					}
					quickest = min(quickest, time.Since(start))
				}
				if quickest > time.Second {
					t.Errorf("%s took %v, want at most a second", command, quickest)
				}
			}
			if len(p.keys) != 1 {
				t.Errorf("got pending DELs %v, want one", p.keys)
			}
		})
	}
}

func TestAgentRepliesMapToCNIErrorCodes(t *testing.T) {
	tests := map[string]struct {
		status   int
		body     string
		wantCode uint
	}{
		"result":        {200, `{"cniVersion":"1.1.0","ips":[{"address":"10.1.0.2/32"}]}`, 0},
		"broken result": {200, `{`, types.ErrDecodingFailure},
		"error":         {422, `{"code":100,"msg":"m","details":"d"}`, 100},
		"other error":   {500, `oops`, types.ErrInternal},
		"not found":     {404, `{}`, types.ErrInternal},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			a, p := newAgent(t)
			serveAgent(t, a, func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(tt.status)
				_, _ = w.Write([]byte(tt.body))
			})
			if got := errorCodeOfCall(t, a, cni.CommandAdd); got != tt.wantCode {
				t.Errorf("ADD: got code %d, want %d", got, tt.wantCode)
			}
			want := tt.wantCode
			if tt.status == 200 {
				want = 0
			}
			if got := errorCodeOfCall(t, a, cni.CommandDel); got != want || len(p.keys) != 0 {
				t.Errorf("DEL: got code %d and pending DELs %v, want %d and none", got, p.keys, want)
			}
		})
	}
}

// TestDelReachesAgentThatStartsDuringTheCall covers a race: the agent starts, and reads the pending DELs, just before
// the client records its DEL.
func TestDelReachesAgentThatStartsDuringTheCall(t *testing.T) {
	a, p := newAgent(t)
	got := make(chan cni.Call, 1)
	p.onPut = func() {
		serveAgent(t, a, func(_ http.ResponseWriter, r *http.Request) {
			var c cni.Call
			_ = json.NewDecoder(r.Body).Decode(&c)
			got <- c
		})
	}
	if err := a.Del(context.Background(), newCall(cni.CommandDel)); err != nil {
		t.Fatal(err)
	}
	if c := <-got; c.ContainerID != "abc" || len(p.keys) != 0 {
		t.Errorf("got call %+v and pending DELs %v, want container abc and none", c, p.keys)
	}
}

func TestDelIsNotRecordedAfterTheCleanup(t *testing.T) {
	a, p := newAgent(t)
	a.Socket = filepath.Join(t.TempDir(), "removed", "agent.sock")
	if got := errorCodeOfCall(t, a, cni.CommandDel); got != 0 || len(p.keys) != 0 {
		t.Errorf("got code %d and pending DELs %v, want success and none", got, p.keys)
	}
}

func TestDelThatCannotBeRecordedFails(t *testing.T) {
	a, p := newAgent(t)
	p.err = errors.New("no space")
	if got := errorCodeOfCall(t, a, cni.CommandDel); got != types.ErrTryAgainLater {
		t.Errorf("got code %d, want %d", got, types.ErrTryAgainLater)
	}
}

// TestDelSucceedsOnAFullDiskOnlyIfTheAgentIsStopped checks a DEL that cannot be recorded as pending. It must fail if
// the agent merely dropped the connection, because that agent may keep running and would never learn of the DEL.
func TestDelSucceedsOnAFullDiskOnlyIfTheAgentIsStopped(t *testing.T) {
	a, p := newAgent(t)
	p.err = syscall.ENOSPC
	if err := a.Del(t.Context(), newCall(cni.CommandDel)); err != nil {
		t.Errorf("without an agent: got %v, want success", err)
	}
	serveAgent(t, a, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	if got := errorCodeOfCall(t, a, cni.CommandDel); got != types.ErrTryAgainLater {
		t.Errorf("with an agent that does not reply: got code %d, want %d", got, types.ErrTryAgainLater)
	}
}

func TestAddWaitsForSlowAgent(t *testing.T) {
	a, _ := newAgent(t)
	serveAgent(t, a, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(2 * dialTimeout)
		_, _ = w.Write([]byte(`{"cniVersion":"1.1.0"}`))
	})
	if got := errorCodeOfCall(t, a, cni.CommandAdd); got != 0 {
		t.Errorf("got code %d, want success", got)
	}
}
