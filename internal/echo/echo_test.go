package echo

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

// startLoopbackServer runs the server on a loopback port until the test ends or stop is called.
func startLoopbackServer(t *testing.T) (address string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", kithtest.ReservePort(t).String())
	if err != nil {
		t.Fatal(err)
	}
	packets, err := net.ListenPacket("udp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	stop = func() { _, _ = l.Close(), packets.Close() }
	t.Cleanup(stop)
	s := server{name: "here"}
	go func() { _ = s.serveTCP(l) }()
	go func() { _ = s.serveUDP(packets) }()
	return l.Addr().String(), stop
}

func runClient(t *testing.T, requests ...Request) []Reply {
	t.Helper()
	text, err := json.Marshal(requests)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	held, release := io.Pipe()
	defer func() { _ = release.Close() }()
	if err := Client(t.Context(), io.MultiReader(bytes.NewReader(text), held), &out); err != nil {
		t.Fatal(err)
	}
	var replies []Reply
	for lines := json.NewDecoder(&out); ; {
		var r Reply
		if err := lines.Decode(&r); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		replies = append(replies, r)
	}
	slices.SortFunc(replies, func(a, b Reply) int { return a.Index - b.Index })
	return replies
}

func TestEachRequestKindGivesExpectedReply(t *testing.T) {
	address, _ := startLoopbackServer(t)
	closed, stop := startLoopbackServer(t)
	stop()
	requests := []Request{
		{Kind: ExpectResponse, Network: "tcp", Address: address, Timeout: time.Minute},
		{Kind: ExpectResponse, Network: "udp", Address: address, Timeout: time.Minute},
		{Kind: ExpectResponse, Network: "tcp", Address: address, Timeout: time.Minute, Bytes: 300_000},
		{Kind: Connect, Network: "tcp", Address: address, Timeout: time.Minute},
		{Kind: ExpectResponse, Network: "tcp", Address: closed, Timeout: time.Minute, Once: true},
		{Kind: ExpectBlocked, Network: "tcp", Address: closed, Timeout: time.Minute},
		{Kind: ExpectBlocked, Network: "tcp", Address: address, Timeout: 50 * time.Millisecond},
		{Kind: MeasureThroughput, Network: "tcp", Address: address, Timeout: time.Minute},
	}
	var got strings.Builder
	for i, r := range runClient(t, requests...) {
		host, _, _ := strings.Cut(r.ClientAddress, ":")
		fmt.Fprintf(&got, "%s %s: %s saw %q, silent %v, bytes %v, %s\n", requests[i].Kind, requests[i].Network, r.Server, host, r.Unresponsive, r.Bytes > 0, r.Error)
	}
	want := `ask tcp: here saw "127.0.0.1", silent false, bytes false, 
ask udp: here saw "127.0.0.1", silent false, bytes false, 
ask tcp: here saw "127.0.0.1", silent false, bytes false, 
connect tcp:  saw "", silent false, bytes false, 
ask tcp:  saw "", silent false, bytes false, connect: connection refused
deny tcp:  saw "", silent true, bytes false, 
deny tcp: here saw "127.0.0.1", silent false, bytes false, 
measure tcp: here saw "127.0.0.1", silent false, bytes true, 
`
	if got.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", got.String(), want)
	}
}

// TestLongLivedConnectionReportsStallRecoveryAndClose checks that a HoldOpen request sends a reply when its connection
// opens, stalls, recovers and closes.
func TestLongLivedConnectionReportsStallRecoveryAndClose(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	replies := make(chan Reply)
	go Request{Kind: HoldOpen, Network: "tcp", Address: l.Addr().String(), Timeout: time.Minute}.holdOpen(t.Context(), func(r Reply) { replies <- r })
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	wantReply := func(stalled bool) {
		t.Helper()
		if r := <-replies; r.Unresponsive != stalled {
			t.Fatalf("got %+v, want silent %v", r, stalled)
		}
	}
	_, _ = io.ReadFull(conn, make([]byte, 8))
	_, _ = io.WriteString(conn, "here 127.0.0.1:1\n")
	wantReply(false)
	wantReply(true)
	_, _ = conn.Write([]byte{1})
	wantReply(false)
	_ = conn.Close()
	wantReply(true)
}

// TestClientExitsWhenInputCloses checks that the client exits when its input is closed, even during a HoldOpen request.
func TestClientExitsWhenInputCloses(t *testing.T) {
	address, _ := startLoopbackServer(t)
	text, err := json.Marshal([]Request{{Kind: HoldOpen, Network: "tcp", Address: address, Timeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	held, release := io.Pipe()
	out, in := io.Pipe()
	ended := make(chan error)
	go func() { ended <- Client(t.Context(), io.MultiReader(bytes.NewReader(text), held), in) }()
	if err := json.NewDecoder(out).Decode(new(Reply)); err != nil {
		t.Fatal(err)
	}
	_ = release.Close()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
