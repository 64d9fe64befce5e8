package main

import (
	"encoding/json"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// connStats holds the counters that the hold and probe subcommands print as JSON.
type connStats struct {
	mu        sync.Mutex
	Open      int      `json:"open"`      // connections that are currently open
	Echoes    int      `json:"echoes"`    // echo replies received
	Broken    int      `json:"broken"`    // connections that failed after they were established
	LongestMS int64    `json:"longestMS"` // longest echo round trip
	Attempts  int      `json:"attempts"`  // TCP connection attempts of the probe subcommand
	Reached   int      `json:"reached"`   // connection attempts of the probe subcommand that succeeded
	Errors    []string `json:"errors,omitempty"`
}

func (s *connStats) update(f func(*connStats)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s)
}

func (s *connStats) printEverySecond() {
	for range time.Tick(time.Second) {
		s.update(func(s *connStats) { json.NewEncoder(os.Stdout).Encode(s) })
	}
}

func holdConnections(count int, addresses []string) error {
	s := &connStats{}
	for _, a := range addresses {
		for range count {
			go s.holdConnection(a)
		}
	}
	s.printEverySecond()
	return nil
}

// holdConnection retries until it has connected, and then exchanges echoes. It never reconnects, so a broken connection
// stays visible in the counters.
func (s *connStats) holdConnection(address string) {
	var conn net.Conn
	for {
		var err error
		if conn, err = net.DialTimeout("tcp", address, 2*time.Second); err == nil {
			break
		}
		time.Sleep(200 * time.Millisecond)
	}
	s.update(func(s *connStats) { s.Open++ })
	err := s.echoUntilError(conn)
	s.update(func(s *connStats) { s.Open--; s.Broken++; s.Errors = append(s.Errors, address+": "+err.Error()) })
}

func (s *connStats) echoUntilError(conn net.Conn) error {
	message, back := []byte("still here"), make([]byte, 10)
	for {
		start := time.Now()
		if _, err := conn.Write(message); err != nil {
			return err
		}
		if _, err := io.ReadFull(conn, back); err != nil {
			return err
		}
		wait := time.Since(start).Milliseconds()
		s.update(func(s *connStats) { s.Echoes++; s.LongestMS = max(s.LongestMS, wait) })
		time.Sleep(200 * time.Millisecond)
	}
}

func probeAddresses(addresses []string) error {
	s := &connStats{}
	for _, a := range addresses {
		go s.probeTCP(a)
		go probeUDP(a)
	}
	s.printEverySecond()
	return nil
}

func (s *connStats) probeTCP(address string) {
	for {
		conn, err := net.DialTimeout("tcp", address, 250*time.Millisecond)
		s.update(func(s *connStats) { s.Attempts++ })
		if err == nil {
			conn.Close()
			s.update(func(s *connStats) { s.Reached++; s.Errors = append(s.Errors, "connected to "+address) })
			time.Sleep(50 * time.Millisecond)
		}
	}
}

// probeUDP sends each datagram from a new source port, so that none is accepted as part of an older conntrack entry.
func probeUDP(address string) {
	for {
		if conn, err := net.Dial("udp", address); err == nil {
			conn.Write([]byte("denied"))
			conn.Close()
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// connectOnce sends the datagram "first" to each address without any delay, and then opens one connection to each.
func connectOnce(addresses []string) error {
	for _, protocol := range []string{"udp", "tcp"} {
		for _, a := range addresses {
			conn, err := net.DialTimeout(protocol, a, time.Minute)
			if err != nil {
				return err
			}
			conn.Write([]byte("first"))
			conn.Close()
		}
	}
	return nil
}
