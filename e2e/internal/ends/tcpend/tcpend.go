package tcpend

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	ping, filler = '?', '.'
	dialTimeout  = 2 * time.Second
	// All connections write at the same multiples of writeInterval, so that wireguard-go can batch their packets.
	writeInterval = 2 * time.Second
)

type application struct {
	// connections maps names to net.Conns. It also keeps the garbage collector from closing those that have ended.
	connections sync.Map

	mu      sync.Mutex
	reports *json.Encoder
}

// Run listens on Port and executes commands, until a command fails or the input ends.
func Run(commands io.Reader, reports io.Writer) error {
	a := &application{reports: json.NewEncoder(reports)}
	config := net.ListenConfig{KeepAlive: -1}
	config.SetMultipathTCP(false)
	listener, err := config.Listen(context.Background(), "tcp", fmt.Sprint(":", Port))
	if err != nil {
		return err
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go a.serve(conn)
		}
	}()
	for decoder := json.NewDecoder(commands); ; {
		var c Command
		if err := decoder.Decode(&c); err != nil {
			return fmt.Errorf("read a command: %w", err)
		}
		if err := a.execute(c); err != nil {
			return fmt.Errorf("%s: %w", c.Verb, err)
		}
	}
}

func (a *application) execute(c Command) error {
	switch c.Verb {
	case ReportReady:
		index, _ := os.ReadFile("/sys/class/net/eth0/iflink") // only a pod needs to have the file
		a.report(Ready, c.Name, strings.TrimSpace(string(index)))
	case Open:
		line, err := json.Marshal(c)
		if err != nil {
			return err
		}
		go a.open(c, string(line))
	case Subscribe:
		go a.open(c, fmt.Sprintf("SUBSCRIBE %q", c.Name))
	case SendBacklog:
		return a.start(c.Name, a.sendBacklog)
	case Drain:
		return a.start(c.Name, a.drain)
	case Try:
		go a.try(c)
	case Ping:
		if conn, ok := a.connections.Load(c.Name); ok {
			_, _ = conn.(net.Conn).Write([]byte{ping}) // the connection's reader reports a failure
		}
	case WatchLinks:
		return a.watchLinks()
	}
	return nil
}

func (a *application) report(o Observation, name, detail string) {
	r := Report{Observation: o, Name: name, Detail: detail, At: time.Now()}
	a.mu.Lock()
	defer a.mu.Unlock()
	_ = a.reports.Encode(r) // fails only once the test has ended
}

func (a *application) watchLinks() error {
	updates := make(chan netlink.LinkUpdate)
	go func() {
		for u := range updates {
			if u.Header.Type == unix.RTM_DELLINK {
				a.report(LinkRemoved, fmt.Sprint(u.Index), "")
			}
		}
	}()
	return netlink.LinkSubscribe(updates, nil)
}

func (a *application) try(c Command) {
	conn, err := net.DialTimeout("tcp", c.Address, dialTimeout)
	if err != nil {
		a.report(Blocked, c.Name, err.Error())
		return
	}
	_ = conn.Close()
	a.report(Connects, c.Name, "")
}

// open connects, and sends the server a first line.
func (a *application) open(c Command, line string) {
	for dialer := (net.Dialer{KeepAlive: -1, Timeout: dialTimeout}); ; dialer.Timeout += time.Second {
		conn, err := dialer.Dial("tcp", c.Address)
		if err == nil {
			_, err = fmt.Fprintln(conn, line)
		}
		if err == nil {
			a.hold(c.Name, conn, c.Client)
			return
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (a *application) serve(conn net.Conn) {
	var c Command
	if line, err := bufio.NewReader(conn).ReadBytes('\n'); err != nil || json.Unmarshal(line, &c) != nil {
		_ = conn.Close() // the client has only tried to connect
		return
	}
	a.hold(c.Name, conn, c.Server)
}

// hold uses a connection until it ends. One goroutine both reads and writes, because the kernel reports a reset only to
// the first call that follows it.
func (a *application) hold(name string, conn net.Conn, b Behavior) {
	a.connections.Store(name, conn)
	a.report(Opened, name, conn.RemoteAddr().(*net.TCPAddr).IP.String())
	var err error
	for err == nil {
		switch b {
		case Waits:
			return
		case Floods:
			_, err = conn.Write(make([]byte, 64<<10))
		case ReadsSlowly:
			err = readSlowly(conn.(*net.TCPConn))
		case Writes:
			_ = conn.SetReadDeadline(time.Now().Truncate(writeInterval).Add(writeInterval))
			if err = a.replyToPings(name, conn); errors.Is(err, os.ErrDeadlineExceeded) {
				_, err = conn.Write([]byte{filler})
			}
		default:
			err = a.replyToPings(name, conn)
		}
	}
	a.reportEnd(name, err)
}

func (a *application) reportEnd(name string, err error) {
	switch {
	case errors.Is(err, io.EOF):
		a.report(Ended, name, Closed)
	case errors.Is(err, unix.ECONNRESET), errors.Is(err, unix.EPIPE):
		a.report(Ended, name, Reset)
	case errors.Is(err, unix.ECONNABORTED):
		a.report(Ended, name, Aborted)
	default:
		a.report(Ended, name, err.Error())
	}
}

// start runs a task on an open connection in the background.
func (a *application) start(name string, task func(string, *net.TCPConn)) error {
	conn, ok := a.connections.Load(name)
	if !ok {
		return fmt.Errorf("no connection %q", name)
	}
	go task(name, conn.(*net.TCPConn))
	return nil
}

func (a *application) sendBacklog(name string, conn *net.TCPConn) {
	if _, err := conn.Write(make([]byte, BacklogSize)); err != nil {
		a.reportEnd(name, err)
		return
	}
	for hasUnacknowledgedData(conn) {
		time.Sleep(100 * time.Millisecond)
	}
	a.report(Acknowledged, name, "")
}

// hasUnacknowledgedData also returns true if the kernel does not tell.
func hasUnacknowledgedData(conn *net.TCPConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return true
	}
	var queued int
	controlErr := raw.Control(func(fd uintptr) { queued, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	return controlErr != nil || err != nil || queued > 0
}

func (a *application) drain(name string, conn *net.TCPConn) {
	var received int64
	var err error
	for err == nil {
		time.Sleep(20 * time.Millisecond)
		var n int64
		n, err = io.CopyN(io.Discard, conn, 1000)
		received += n
	}
	a.report(Received, name, fmt.Sprint(received))
	a.reportEnd(name, err)
}

// replyToPings reads until an error occurs.
func (a *application) replyToPings(name string, conn net.Conn) error {
	for received := make([]byte, 1); ; {
		if _, err := conn.Read(received); err != nil {
			return err
		}
		switch received[0] {
		case Pong:
			a.report(Replied, name, "")
		case ping:
			if _, err := conn.Write([]byte{Pong}); err != nil {
				return err
			}
		}
	}
}

// readSlowly reads one piece. Like an event loop, it first checks for a pending error, which read would return only
// after the whole receive buffer.
func readSlowly(conn *net.TCPConn) error {
	time.Sleep(250 * time.Millisecond)
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var pending int
	if err := raw.Control(func(fd uintptr) {
		// Poll first, because SO_ERROR also returns ICMP errors that do not end the connection.
		if failed, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, 0); failed > 0 {
			pending, _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
		}
	}); err != nil {
		return err
	}
	if pending != 0 {
		return unix.Errno(pending)
	}
	_, err = conn.Read(make([]byte, 1000))
	return err
}
